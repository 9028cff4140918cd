//! `partisan completions` and `partisan man`: files for shells and for `man`.

use std::path::Path;

use clap::CommandFactory;
use clap_complete::Shell;

use crate::arguments::Arguments;
use crate::failure::Failure;
use crate::output::print;

/// Prints the completions for a shell.
pub(crate) fn completions(shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut Arguments::command(), "partisan", &mut script);
    print(&script).map(drop)
}

/// Prints the manual page of the program, or writes the pages of all commands into a directory.
pub(crate) fn man(directory: Option<&Path>) -> Result<(), Failure> {
    if let Some(directory) = directory {
        return clap_mangen::generate_to(Arguments::command(), directory).map_err(|error| {
            let directory = directory.display();
            Failure::failed(format!("the pages cannot be written to {directory}: {error}"))
        });
    }
    let mut page = Vec::new();
    let rendered = clap_mangen::Man::new(Arguments::command()).render(&mut page);
    rendered.map_err(|error| Failure::failed(format!("cannot render the man page: {error}")))?;
    print(&page).map(drop)
}
