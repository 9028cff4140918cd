//! Finds the version that the program shows, and prepares the manual for rustdoc.

mod manual;
mod version;

fn main() {
    println!("cargo::rerun-if-changed=build");
    version::export();
    manual::generate();
}
