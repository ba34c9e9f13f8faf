//! The network of a backup's host, which delays each request by a random time.
//!
//! The groups then get the requests of a cut at different times, and some holds lapse. On the
//! ordinary network, a write takes longer than those times differ.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, ready};

use loggos_base::GroupId;
use loggos_base::rng::Rng;
use loggos_client::{Connection, Dialing, Transport};
use tokio::io::AsyncWrite;
use tokio::time::{Sleep, sleep};

use crate::plan::millis;

#[derive(Debug)]
pub(super) struct SlowHost {
    pub network: Arc<dyn Transport>,
    pub delay_ms_max: u64,
    pub rng: Mutex<Rng>,
}

impl SlowHost {
    fn slow_down(&self, dialing: Dialing) -> Dialing {
        let rng = Rng::new(self.rng.lock().expect("nothing panics while it is held").next_u64());
        let delay_ms_max = self.delay_ms_max;
        Box::pin(async move {
            let Connection { reader, writer } = dialing.await?;
            let writer = Box::new(SlowWriter { writer, rng, delay_ms_max, delay: None });
            Ok(Connection { reader, writer })
        })
    }
}

impl Transport for SlowHost {
    fn dial(&self, target: String) -> Dialing {
        self.slow_down(self.network.dial(target))
    }

    fn dial_group(&self, target: String, group: GroupId) -> Dialing {
        self.slow_down(self.network.dial_group(target, group))
    }

    fn draw_client_nonce(&self) -> u128 {
        self.network.draw_client_nonce()
    }
}

struct SlowWriter {
    writer: Box<dyn AsyncWrite + Send + Unpin>,
    rng: Rng,
    delay_ms_max: u64,
    delay: Option<Pin<Box<Sleep>>>,
}

impl AsyncWrite for SlowWriter {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let SlowWriter { writer, rng, delay_ms_max, delay } = self.get_mut();
        let draw = || Box::pin(sleep(millis(rng, 0, *delay_ms_max)));
        ready!(delay.get_or_insert_with(draw).as_mut().poll(cx));
        let written = ready!(Pin::new(writer).poll_write(cx, bytes));
        *delay = None;
        Poll::Ready(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.writer).poll_shutdown(cx)
    }
}
