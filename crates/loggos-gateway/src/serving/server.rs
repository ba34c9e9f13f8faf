//! Runs a gateway: its threads, its connections and its shutdown.

use std::cmp::Reverse;
use std::io;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use axum::Router;
use axum::http::Version;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioExecutor, TokioIo, TokioTimer};
use hyper_util::server::conn::auto;
use hyper_util::server::graceful::GracefulShutdown;
use hyper_util::service::TowerToHyperService;
use loggos_budget::{Budget, SWEEP_INTERVAL};
use loggos_client::Compression;
use loggos_gateway_common::pauses::ProcessPauses;
use tokio::net::TcpStream;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until, timeout};

use crate::common::app::{App, stopped};
use crate::common::limits::{
    CHUNK_BYTES, EMBEDDED_MEMORY_BYTES, H2_STREAMS_MAX, H2_WINDOW_BYTES_MAX, H2_WINDOW_BYTES_MIN,
    HEADER_BYTES_MAX, HEADER_LINES_MAX, HEADER_TIME_MAX, WRITE_STALL_MAX,
};
use crate::common::memory::RequestMemory;
use crate::common::options::{Api, ExtraOptions, GatewayOptions};
use crate::etcd;
use crate::json::cluster;
use crate::serving::activity::Activity;
use crate::serving::connection::Watched;
use crate::serving::exposure::Hosts;
use crate::serving::refusals::Refusals;
use crate::serving::replacement::replaced;
use crate::serving::request_body::RequestBody;
use crate::serving::routes::router;
use crate::serving::{cors, https};

/// A gateway takes a thread for every two cores, up to this many. The node needs the other cores.
const THREADS_MAX: usize = 2;
/// How long shutdown waits for requests in progress.
const DRAIN_TIME_MAX: Duration = Duration::from_secs(3);
/// The pause after a failed `accept`, which usually means that file descriptors ran out.
const ACCEPT_PAUSE: Duration = Duration::from_millis(50);

/// A handle to a running gateway.
#[derive(Debug)]
pub struct Gateway {
    address: SocketAddr,
    stop: watch::Sender<bool>,
    thread: JoinHandle<()>,
}

/// Stops a gateway from any thread.
#[derive(Clone, Debug)]
pub struct StopHandle(watch::Sender<bool>);

impl StopHandle {
    /// Stops accepting connections and ends all streams. Requests in progress are still answered.
    pub fn stop(&self) {
        self.0.send_replace(true);
    }
}

impl Gateway {
    /// Starts serving `listener` on dedicated threads. The cluster need not be reachable yet.
    ///
    /// # Errors
    /// If the listener is not on loopback and the options do not require both HTTPS and tokens (see
    /// [`ExtraOptions::is_insecure`]), or if a thread or the event loop cannot be created.
    pub fn start(listener: TcpListener, options: GatewayOptions) -> io::Result<Gateway> {
        Gateway::start_with_compression(listener, options, Compression::None)
    }

    /// Like [`Gateway::start`], but the gateway compresses the records that it appends (see
    /// [`loggos_client::Client::set_compression`]).
    ///
    /// # Errors
    /// The same as for [`Gateway::start`].
    pub fn start_with_compression(
        listener: TcpListener,
        options: GatewayOptions,
        codec: Compression,
    ) -> io::Result<Gateway> {
        let extra = ExtraOptions { compression: codec, ..ExtraOptions::default() };
        Gateway::start_with(listener, options, extra)
    }

    /// Like [`Gateway::start`], with further settings.
    ///
    /// # Errors
    /// The same as for [`Gateway::start`].
    pub fn start_with(
        listener: TcpListener,
        options: GatewayOptions,
        extra: ExtraOptions,
    ) -> io::Result<Gateway> {
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let hosts = Hosts::for_listener(address, &options, &extra)?;
        let (stop, stopping) = watch::channel(false);
        let mut next = Some(new_runtime(listener)?);
        let thread = std::thread::Builder::new().name("loggos-http-main".to_owned());
        let thread = thread.spawn(move || {
            while let Some((runtime, listener)) = next.take() {
                let serving = serve(listener, &options, &extra, &hosts, stopping.clone());
                let kept = runtime.block_on(serving);
                let kept = kept.map(tokio::net::TcpListener::into_std);
                // Remaining tasks have exceeded the drain timeout or belong to the replaced
                // cluster.
                runtime.shutdown_background();
                match kept.map(|listener| new_runtime(listener?)).transpose() {
                    Ok(restarted) => next = restarted,
                    Err(error) => tracing::error!(%error, "the HTTP gateway cannot restart"),
                }
            }
        })?;
        Ok(Gateway { address, stop, thread })
    }

    /// The address that the gateway listens on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns a handle that stops the gateway.
    pub fn stop_handle(&self) -> StopHandle {
        StopHandle(self.stop.clone())
    }

    /// Blocks until the gateway has stopped. After [`StopHandle::stop`], requests in progress get a
    /// few seconds to finish.
    pub fn wait(self) {
        if self.thread.join().is_err() {
            tracing::error!("the thread of the HTTP gateway has panicked");
        }
    }
}

/// Creates the gateway's threads, and registers the listener with them.
fn new_runtime(listener: TcpListener) -> io::Result<(Runtime, tokio::net::TcpListener)> {
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let runtime = Builder::new_multi_thread()
        .worker_threads((cores / 2).clamp(1, THREADS_MAX))
        .thread_name("loggos-http")
        .enable_all()
        .build()?;
    let listener = {
        let _entered = runtime.enter();
        tokio::net::TcpListener::from_std(listener)?
    };
    Ok((runtime, listener))
}

/// Accepts connections until shutdown, then drains the open ones. If the cluster is replaced, it
/// returns the listener for a fresh start instead.
async fn serve(
    listener: tokio::net::TcpListener,
    options: &GatewayOptions,
    extra: &ExtraOptions,
    hosts: &Hosts,
    mut stopping: watch::Receiver<bool>,
) -> Option<tokio::net::TcpListener> {
    let budget = Some(extra.memory.clone()).filter(Budget::has_limit);
    let budget = budget.unwrap_or_else(|| Budget::of_process(EMBEDDED_MEMORY_BYTES));
    let count = options.connections_max.min(budget.connections_max());
    let mut open = OpenConnections { taken: Vec::new(), count, budget };
    let mut sweeps = interval(SWEEP_INTERVAL);
    sweeps.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let app = App::new(options.clone(), extra.compression, open.budget.clone(), stopping.clone());
    let app = Arc::new(app);
    let router = match app.options.api {
        Api::Http => {
            tokio::spawn(cluster::record_history(app.clone()));
            cors::allow(router(app.clone()), &extra.allowed_origins)
        }
        Api::Etcd => etcd::router(app.clone()),
    };
    let (connections, pauses) = (GracefulShutdown::new(), ProcessPauses::start());
    let refusals = Refusals::new(&extra.allowed_origins);
    let mut replacement = pin!(replaced(app.clone()));
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener) => accepted,
            _ = sweeps.tick() => {
                open.close_stalled();
                continue;
            }
            () = stopped(&mut stopping) => break,
            cluster = &mut replacement, if options.own_node.is_none() => {
                tracing::warn!(%cluster, "the cluster was replaced: the gateway starts afresh");
                return Some(listener);
            }
        };
        match accepted {
            Ok(stream) if open.make_room().await => {
                let served = serve_connection(
                    stream,
                    &open,
                    &app,
                    &router,
                    &connections,
                    hosts.clone(),
                    pauses.clone(),
                );
                open.taken.push(served);
            }
            Ok(stream) => refusals.refuse(stream).await,
            Err(error) => {
                tracing::warn!(%error, "the HTTP gateway failed to accept a connection");
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    drop(listener);
    let left = connections.count();
    if timeout(DRAIN_TIME_MAX, connections.shutdown()).await.is_err() {
        tracing::warn!(
            left,
            "the HTTP gateway is stopping although some clients are still connected"
        );
    }
    None
}

async fn accept(listener: &tokio::net::TcpListener) -> io::Result<TcpStream> {
    let (stream, _) = listener.accept().await?;
    stream.set_nodelay(true)?;
    // tokio assumes that an accepted socket is readable, and learns only later that its client has
    // already left. A newly registered one reports both together, as `request_body.rs` needs.
    TcpStream::from_std(stream.into_std()?)
}

/// A connection, and the task that serves it.
type Served = (Activity, tokio::task::JoinHandle<()>);

/// The gateway's open connections, and the limit on their number.
struct OpenConnections {
    taken: Vec<Served>,
    count: usize,
    budget: Budget,
}

impl OpenConnections {
    /// Closes the stalled connections that hold the most, if memory is short.
    fn close_stalled(&mut self) {
        self.taken.retain(|(_, task)| !task.is_finished());
        let mut stalled =
            self.budget.stalled(self.taken.iter().map(|(of, task)| (task, &of.account)));
        stalled.extend(self.with_largest_tables());
        if !stalled.is_empty() {
            tracing::warn!(
                count = stalled.len(),
                "closing HTTP connections that have stalled, and hold the most of the limit \
                 `client_memory`"
            );
        }
        stalled.into_iter().for_each(tokio::task::JoinHandle::abort);
    }

    /// If memory is short, the connections to close so that the tables of past bursts take no more
    /// than an eighth of it.
    fn with_largest_tables(&self) -> impl Iterator<Item = &tokio::task::JoinHandle<()>> {
        let taken = self.taken.iter().filter(|_| self.budget.is_half_used());
        let mut tables =
            Vec::from_iter(taken.map(|(activity, task)| (activity.table_bytes(), task)));
        tables.sort_by_key(|(bytes, _)| Reverse(*bytes));
        let mut total: usize = tables.iter().map(|(bytes, _)| bytes).sum();
        let total_max = self.budget.bytes_max() / 8;
        tables.into_iter().map_while(move |(bytes, task)| {
            let is_over = total > total_max;
            total -= bytes;
            is_over.then_some(task)
        })
    }

    /// The HTTP/2 window of the next connection. The HTTP library buffers that much without a
    /// charge, so windows shrink as connections are added.
    fn window_bytes(&self) -> usize {
        let share = self.budget.bytes_max() / 32 / (self.taken.len() + 1);
        share.clamp(H2_WINDOW_BYTES_MIN, H2_WINDOW_BYTES_MAX)
    }

    /// Returns whether another connection fits. At the limit, closes the one that has been idle
    /// longest, so that idle clients cannot lock out others.
    async fn make_room(&mut self) -> bool {
        if self.taken.len() >= self.count {
            self.taken.retain(|(_, task)| !task.is_finished());
        }
        if self.taken.len() < self.count {
            return true;
        }
        let idle = self.taken.iter().zip(0..).filter_map(|(of, at)| Some((of.0.idle_since()?, at)));
        let Some((_, oldest)) = idle.min() else { return false };
        let (_, task) = self.taken.swap_remove(oldest);
        task.abort();
        // Wait for the task, so that its socket is closed. Its result does not matter.
        drop(task.await);
        true
    }
}

/// Configures HTTP/1.1, and HTTP/2 for clients that send its preface.
fn protocols(api: Api, window_bytes: usize) -> auto::Builder<TokioExecutor> {
    let mut builder = auto::Builder::new(TokioExecutor::new());
    builder
        .http1()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIME_MAX)
        .max_headers(HEADER_LINES_MAX)
        .max_buf_size(HEADER_BYTES_MAX);
    builder
        .http2()
        .timer(TokioTimer::new())
        .max_header_list_size(HEADER_BYTES_MAX as u32)
        .max_concurrent_streams(H2_STREAMS_MAX * api.factor() as u32)
        .initial_connection_window_size(window_bytes as u32)
        .initial_stream_window_size((window_bytes / 4).max(H2_WINDOW_BYTES_MIN) as u32)
        .max_frame_size(CHUNK_BYTES as u32)
        .max_send_buf_size(CHUNK_BYTES)
        .keep_alive_interval(WRITE_STALL_MAX)
        .keep_alive_timeout(WRITE_STALL_MAX);
    builder
}

/// Serves a connection on a task of its own.
fn serve_connection(
    stream: TcpStream,
    open: &OpenConnections,
    app: &Arc<App>,
    router: &Router,
    connections: &GracefulShutdown,
    hosts: Hosts,
    pauses: Arc<ProcessPauses>,
) -> Served {
    let (activity, window_bytes) = (Activity::new(open.budget.account()), open.window_bytes());
    let router = TowerToHyperService::new(router.clone());
    let [of_requests, of_socket, of_task] = [(); 3].map(|()| activity.clone());
    let (app, watcher) = (app.clone(), connections.watcher());
    let connection = async move {
        let opened =
            timeout(HEADER_TIME_MAX, https::open(stream, app.options.https.as_ref())).await?;
        if opened.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::InvalidData) {
            app.requests.tls_failures.inc();
        }
        let (socket, peer) = opened?;
        let service = service_fn(move |mut request: hyper::Request<_>| {
            peer.describe(request.extensions_mut());
            let mut memory = RequestMemory::new(&of_requests.account);
            memory.shares_window =
                request.version() == Version::HTTP_2 && of_requests.has_requests();
            request.extensions_mut().insert(memory);
            if let Some(refusal) = hosts.refusal(&request) {
                request.extensions_mut().insert(refusal);
            }
            let open = of_requests.begin_request(request.headers());
            // After a process pause, delay changes here too. The delay in `request_body.rs` misses
            // handlers that ignore the body.
            let settled_at = if request.method().is_safe() { None } else { pauses.settled_at() };
            let response = router.call(RequestBody::wrap(request, pauses.clone()));
            async move {
                if open.is_refused {
                    // This tells the client that it may safely repeat the request.
                    return Err(h2::Error::from(h2::Reason::REFUSED_STREAM));
                }
                if let Some(at) = settled_at.filter(|at| Instant::now() < *at) {
                    sleep_until(at).await;
                }
                let Ok(response) = response.await;
                Ok(open.respond(response))
            }
        });
        let socket = TokioIo::new(Watched::new(socket, of_socket, app.options.api));
        let protocols = protocols(app.options.api, window_bytes);
        watcher.watch(protocols.serve_connection(socket, service).into_owned()).await
    };
    let task = tokio::spawn(async move {
        let ended = tokio::select! {
            ended = connection => ended,
            () = of_task.stalled() => Err("the client has stalled".into()),
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "a connection of the HTTP gateway has ended early");
        }
    });
    (activity, task)
}
