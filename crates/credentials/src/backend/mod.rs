//! The templates of SQL queries and HTTP requests to authentication backends.
//!
//! A client's values are bound or encoded for their position, so they never change the structure of either. Start at
//! [`Query`] and [`RequestTemplate`].

mod query;
mod request;
mod template;
#[cfg(test)]
mod tests;

pub use query::{Query, QueryFormat};
pub use request::{Encoding, Method, Request, RequestError, RequestSettings, RequestTemplate, ResponseMode};
pub use template::{Purpose, Variable};
