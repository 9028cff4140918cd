//! A typed value is not read as another type, and every compatible type still reads it.

mod calls;
mod limits;
mod pairs;
mod random;
mod trailers;
mod ways;
