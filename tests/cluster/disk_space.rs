//! Nodes whose volumes run out of space.
