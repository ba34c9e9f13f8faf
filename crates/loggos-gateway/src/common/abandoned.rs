//! Decides what becomes of a change with several steps when its client leaves.
//!
//! Before its first write, the change is dropped: the client may have retried it elsewhere and
//! moved on, and a late deletion would then hit a newer stream of the same name. From that write
//! on, it runs to its end in the background.

use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Poll;

use axum::response::Response;
use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use tokio::runtime::Handle;

tokio::task_local! {
    static HAS_BEGUN: Arc<AtomicBool>;
}

/// Records whether the current request may have written anything. Returns the previous value.
pub(crate) fn set_begun(has_begun: bool) -> bool {
    HAS_BEGUN.try_with(|flag| flag.swap(has_begun, Ordering::Relaxed)).unwrap_or(false)
}

/// Runs a request's handler, which survives cancellation once it has called [`set_begun`].
pub(crate) async fn finish_once_begun(
    handler: impl Future<Output = Response> + Send + 'static,
) -> Response {
    let has_begun = Arc::<AtomicBool>::default();
    let rest = Some(HAS_BEGUN.scope(has_begun.clone(), handler).boxed());
    let mut change = Change { rest, has_begun };
    let response = change.rest.as_mut().expect("set above").await;
    change.rest.take();
    response
}

struct Change {
    rest: Option<BoxFuture<'static, Response>>,
    has_begun: Arc<AtomicBool>,
}

impl Drop for Change {
    fn drop(&mut self) {
        let (Some(mut rest), Ok(runtime)) = (self.rest.take(), Handle::try_current()) else {
            return;
        };
        let has_begun = self.has_begun.clone();
        // Check on every poll: the flag is cleared again if the first write had no effect.
        runtime.spawn(poll_fn(move |context| {
            if has_begun.load(Ordering::Relaxed) {
                rest.poll_unpin(context).map(drop)
            } else {
                Poll::Ready(())
            }
        }));
    }
}

#[cfg(test)]
mod tests {
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn only_a_change_that_has_written_outlives_its_client() {
        for steps in [[false, true], [true, false], [true, true]] {
            let (finish, finished) = oneshot::channel();
            let handler = async move {
                for has_begun in steps {
                    set_begun(has_begun);
                    tokio::task::yield_now().await;
                }
                finish.send(()).unwrap();
                Response::default()
            };
            assert!(finish_once_begun(handler).now_or_never().is_none());
            assert_eq!(finished.await.is_ok(), steps == [true, true]);
        }
    }
}
