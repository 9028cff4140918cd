//! Futures that their callers drop.
