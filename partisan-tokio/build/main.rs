//! Finds the version that the program shows, and prepares the manual and the guides for rustdoc.

mod guides;
mod manual;
mod version;

fn main() {
    println!("cargo::rerun-if-changed=build");
    version::export();
    manual::generate();
    guides::generate();
}
