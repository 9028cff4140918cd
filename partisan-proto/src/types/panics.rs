//! Catches the panics of actors and functions, where the standard library allows it.

use alloc::string::String;

use super::{ExitReason, Failure};

/// Runs application code. Returns the text of its panic, if it panics and the driver catches
/// panics.
pub type Catch = fn(&mut dyn FnMut()) -> Result<(), String>;

/// The usual [`Catch`]. Without the feature `std` it catches nothing.
///
/// # Errors
/// The text of the panic.
#[inline]
#[doc(hidden)]
pub fn catch_panic(code: &mut dyn FnMut()) -> Result<(), String> {
    #[cfg(any(test, feature = "std"))]
    let outcome = std::panic::catch_unwind(core::panic::AssertUnwindSafe(code));
    #[cfg(not(any(test, feature = "std")))]
    let outcome = Ok::<_, alloc::boxed::Box<dyn core::any::Any + Send>>(code).map(|code| code());
    outcome.map_err(|panic| panic_text(&*panic))
}

/// Runs application code outside a step, such as a `Drop`. `None` if it panics and
/// [`catch_panic`] catches that. For drivers.
#[inline]
#[doc(hidden)]
pub fn caught<T>(code: impl FnOnce() -> T) -> Option<T> {
    #[cfg(any(test, feature = "std"))]
    return std::panic::catch_unwind(core::panic::AssertUnwindSafe(code)).ok();
    #[cfg(not(any(test, feature = "std")))]
    Some(code())
}

/// Runs application code for a caller.
///
/// # Errors
/// The failure of the code, or [`Failure::Exited`] with the text of its panic.
#[doc(hidden)]
pub fn catch_as_failure<T>(
    catch: Catch,
    mut code: impl FnMut() -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut result = Err(Failure::NoFunction);
    catch(&mut || result = code()).map_err(|text| Failure::Exited(ExitReason::panicked(&text)))?;
    result
}

/// The text of a panic that was caught.
#[must_use]
#[doc(hidden)]
pub fn panic_text(panic: &(dyn core::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<String>().map(String::as_str);
    text.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message").into()
}
