//! A cluster of 100 node processes loses ten nodes of one zone, heals itself and goes through a
//! rolling restart, all under load. `make scale-processes` runs it.
//!
//! It fails if an acknowledged write is lost, if the strong history is not linearizable, or if the
//! run exceeds its limits on time and memory. It needs Linux.
#![allow(clippy::unwrap_used)] // The run aborts on any error.
#![allow(clippy::disallowed_methods)] // It measures time.

#[cfg(target_os = "linux")]
mod load;
#[cfg(target_os = "linux")]
mod run;

fn main() {
    #[cfg(target_os = "linux")]
    run::main();
    #[cfg(not(target_os = "linux"))]
    panic!("this run needs Linux");
}
