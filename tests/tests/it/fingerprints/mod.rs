//! A call or a reply is not read as another type, and every compatible type still reads it.

mod calls;
mod pairs;
mod random;
