//! Runs a gateway: its threads, its listeners and its shutdown.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use futures_util::future::select_all;
use tokio::runtime::Builder;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout};

use crate::app::App;
use crate::connection;
use crate::options::KafkaOptions;

/// A gateway takes a thread for every two cores, up to this many.
const THREADS_MAX: usize = 4;
/// How long a stopping gateway waits for the outcome of the batches that it has accepted.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);
const RETRY_PAUSE: Duration = Duration::from_millis(100);
const WARNING_INTERVAL: Duration = Duration::from_secs(30);

/// A handle to a running gateway.
#[derive(Debug)]
pub struct KafkaGateway {
    stop: watch::Sender<bool>,
    thread: JoinHandle<()>,
}

impl KafkaGateway {
    /// Starts serving `listener` on dedicated threads. Clients wait until the cluster is reachable.
    ///
    /// # Errors
    /// If a thread or the event loop cannot be created.
    pub fn start(listener: TcpListener, options: KafkaOptions) -> io::Result<KafkaGateway> {
        KafkaGateway::start_with_listeners(listener, Vec::new(), options)
    }

    /// Like [`KafkaGateway::start`], but also serves the `more` listeners, each with its advertised
    /// host and port. A client that connects to the nth listener receives the address of each
    /// broker's nth listener.
    ///
    /// # Errors
    /// As for [`KafkaGateway::start`].
    pub fn start_with_listeners(
        first: TcpListener,
        more: Vec<(TcpListener, (String, u16))>,
        options: KafkaOptions,
    ) -> io::Result<KafkaGateway> {
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        let mut builder = Builder::new_multi_thread();
        builder.worker_threads((cores / 2).clamp(1, THREADS_MAX)).thread_name("loggos-kafka");
        let runtime = builder.enable_all().build()?;
        let (more, more_addresses): (Vec<_>, _) = more.into_iter().unzip();
        let register = |listener: TcpListener| {
            listener.set_nonblocking(true)?;
            runtime.block_on(async { tokio::net::TcpListener::from_std(listener) })
        };
        let listeners = [first].into_iter().chain(more).map(register).collect::<io::Result<_>>()?;
        let (stop, stopping) = watch::channel(false);
        let thread = std::thread::Builder::new().name("loggos-kafka-main".to_owned());
        let thread = thread.spawn(move || {
            runtime.block_on(serve(listeners, connect(options, more_addresses), stopping));
            runtime.shutdown_background();
        })?;
        Ok(KafkaGateway { stop, thread })
    }

    /// Returns a function that stops the gateway from any thread.
    pub fn stopper(&self) -> impl Fn() + Send + use<> {
        let stop = self.stop.clone();
        move || _ = stop.send_replace(true)
    }

    /// Blocks until the gateway has stopped.
    pub fn wait(self) {
        if self.thread.join().is_err() {
            tracing::error!("the thread of the Kafka gateway has panicked");
        }
    }
}

async fn stopped(mut stopping: watch::Receiver<bool>) {
    _ = stopping.wait_for(|stop| *stop).await;
}

async fn serve(
    listeners: Vec<tokio::net::TcpListener>,
    app: impl Future<Output = Arc<App>>,
    stopping: watch::Receiver<bool>,
) {
    let mut connections = JoinSet::new();
    let accept = async {
        let app = app.await;
        loop {
            let (accepted, listener, _) =
                select_all(listeners.iter().map(|listener| Box::pin(listener.accept()))).await;
            while connections.try_join_next().is_some() {}
            match accepted {
                Ok((stream, peer)) if connections.len() < app.options.connections_max => {
                    let stop = stopped(stopping.clone());
                    connections.spawn(connection::serve(app.clone(), stream, peer, listener, stop));
                }
                Ok((_, peer)) => {
                    connection::report_rejection(peer, "there are too many connections");
                    app.crowded.notify_waiters();
                }
                Err(error) => {
                    tracing::warn!(%error, "the Kafka gateway cannot accept a connection");
                    sleep(RETRY_PAUSE).await;
                }
            }
        }
    };
    tokio::select! {
        () = accept => {}
        () = stopped(stopping.clone()) => {}
    }
    drop(listeners);
    _ = timeout(DRAIN_TIME_MAX, connections.join_all()).await;
}

async fn connect(options: KafkaOptions, more_addresses: Vec<(String, u16)>) -> Arc<App> {
    let mut warned_at = Instant::now();
    loop {
        match App::start(options.clone(), more_addresses.clone()).await {
            Ok(app) => return app,
            Err(error) if warned_at.elapsed() >= WARNING_INTERVAL => {
                warned_at = Instant::now();
                tracing::warn!(%error, "the Kafka gateway is waiting for the cluster");
            }
            Err(_) => {}
        }
        sleep(RETRY_PAUSE).await;
    }
}
