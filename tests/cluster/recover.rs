//! `zwerm recover` on the directories of real nodes.
