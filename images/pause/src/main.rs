//! `pause`: a replacement for `registry.k8s.io/pause`. It does nothing until its container stops, and then
//! exits with code 0.

// `wit/` contains a copy of the `coracle:lifecycle` interface.
wit_bindgen::generate!({ path: "wit", world: "pause", generate_all });

fn main() {
    coracle::lifecycle::stop::subscribe().block();
}
