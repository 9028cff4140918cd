//! Servers and functions that get more requests than they can answer.
