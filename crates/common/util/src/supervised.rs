//! The interface through which a command supervises what it has started, such as a server or an agent.

use futures::future::LocalBoxFuture;

/// A running component that needs an orderly shutdown.
pub trait Supervised {
    /// Why the component failed.
    type Error;

    /// Waits until the component fails.
    fn failure(&mut self) -> LocalBoxFuture<'_, Self::Error>;

    /// Stops the component and waits for it.
    fn shut_down(self) -> LocalBoxFuture<'static, ()>;
}
