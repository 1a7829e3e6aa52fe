//! The build script of each binary that uses `posix-io`. A library cannot pass arguments to its users' linker.

fn main() {
    println!("cargo::rustc-link-arg-bins=--wrap=read");
    println!("cargo::rustc-link-arg-bins=--wrap=write");
}
