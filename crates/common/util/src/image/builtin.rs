//! The names of the images that every binary embeds. Their modules are in `coracle-images`.

use super::Reference;

/// Calls a macro with the name of each embedded module, which is that of its Cargo package.
#[macro_export]
macro_rules! with_builtin_modules {
    ($receiver:ident) => {
        $receiver! {
            "coreutils", "curl", "nginx", "pause", "toolbox",
            "caller", "cli", "counter", "crash", "either", "graceful", "hello", "memhog", "spin", "tcp-echo"
        }
    };
}

macro_rules! slice {
    ($($name:literal),*) => { &[$($name),*] };
}

/// The prefix of the built-in images' names.
pub const REPOSITORY: &str = "coracle.local/samples";

/// Common image names that are aliases of the `toolbox` image. An image loaded under one of them takes
/// precedence.
pub const BUSYBOX: [&str; 3] = ["busybox:latest", "busybox:stable", "busybox:1.28"];

const MODULES: &[&str] = with_builtin_modules!(slice);

/// Whether `image` names a built-in image, by tag or by digest.
pub fn is_builtin(image: &Reference) -> bool {
    let names = MODULES.iter().copied().map(image_name).chain(BUSYBOX.map(str::to_owned));
    names
        .filter_map(|name| name.parse::<Reference>().ok())
        .any(|name| name == *image || (image.digest().is_some() && name.repository() == image.repository()))
}

/// The full name of an embedded module's image.
pub fn image_name(module: &str) -> String {
    format!("{REPOSITORY}/{module}:latest")
}
