//! What all Kafka connections with the same access token share: a client, quotas and memory
//! budgets. The token itself is checked by code that the HTTP gateway also uses.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub(crate) use loggos_client::meters::Usage;
use loggos_client::{
    Action, Client, ClientError, ClientOptions, Compression, Quota, Secret, Token,
};
use loggos_gateway_common::credentials::{Credential, Lookups, REFUSAL_DELAY};
use loggos_gateway_common::metrics::METRICS;
use loggos_protocol::GROUPS_MAX;
use loggos_protocol::token_records::Verifiers;
use ring::digest::{SHA256, digest};
use tokio::sync::{OnceCell, Semaphore};
use tokio::time::{Instant, sleep, sleep_until};

use crate::budget::Budgets;
use crate::isolation::Isolation;
use crate::options::KafkaOptions;
use crate::own_replicas::OwnClients;
use crate::pacer::Pacer;

/// How often Produce and Fetch revalidate the access token. This suffices because the nodes check
/// the token on every append and read.
pub(crate) const TOKEN_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Limits concurrent token lookups, so that unauthenticated clients cannot crowd out other
/// requests.
const LOOKUPS_MAX: usize = 16;
/// Accounts without a connection are evicted once the cache has this many entries. They are kept
/// until then so that reconnecting does not reset a quota.
const ACCOUNTS_KEPT_MAX: usize = 256;

/// The quotas, memory budgets and cluster client that all connections with one access token share.
#[derive(Debug)]
pub(crate) struct Account {
    pub(crate) credential: Credential,
    client: OnceCell<Client>,
    committed_reader: OnceCell<Client>,
    pub(crate) own_clients: Arc<OwnClients>,
    compresses: OnceCell<()>,
    pub(crate) budgets: Budgets,
    /// Has a permit for each connection that the quota allows.
    pub(crate) connections: Arc<Semaphore>,
    pub(crate) written_bytes: Pacer,
    /// Paces batches against the request quota, because a node counts each batch as one request.
    pub(crate) written_batches: Pacer,
}

impl Account {
    fn new(token: Token, secret: Option<Secret>, default: Quota, budgets: Budgets) -> Account {
        let has_secret = secret.is_some();
        let credential = Credential::new(token, secret, default);
        let connections =
            credential.meters.quota.connections.unwrap_or(u64::MAX).min(u32::MAX.into());
        // Without access tokens, each Paxos group applies the default quota to the gateway's
        // address, so bytes are metered per group.
        let (quota, byte_meters) =
            if has_secret { (credential.meters.quota, 1) } else { (default, GROUPS_MAX) };
        Account {
            written_bytes: Pacer::new(quota.write_bytes_per_s, byte_meters),
            written_batches: Pacer::new(quota.requests_per_s, GROUPS_MAX),
            credential,
            client: OnceCell::new(),
            committed_reader: OnceCell::new(),
            own_clients: Arc::default(),
            compresses: OnceCell::new(),
            budgets,
            connections: Arc::new(Semaphore::new(connections as usize)),
        }
    }

    /// After a change of permissions, keeps the token's connections to the nodes and its count of
    /// clients. New connections could exceed its quota, and their appends could overtake others.
    fn take_over_from(&mut self, old: &Account) {
        if (&old.token().name, old.token().quota) == (&self.token().name, self.token().quota) {
            self.client.clone_from(&old.client);
            self.committed_reader.clone_from(&old.committed_reader);
            self.own_clients = old.own_clients.clone();
            self.connections = old.connections.clone();
        }
    }

    pub(crate) fn token(&self) -> &Token {
        &self.credential.token
    }

    /// Returns the client that authenticates to the nodes with this token, connecting on first use.
    /// Appends and reads use this client so that they do not delay the gateway's own requests.
    pub(crate) async fn client(&self, options: &KafkaOptions) -> Result<Client, ClientError> {
        let connect = async || {
            Client::connect_uncommitted(&options.targets, self.writer_options(&options.client))
                .await
                .inspect(Client::order_appends_by_log)
        };
        self.client.get_or_try_init(connect).await.cloned()
    }

    /// Presents the secret's hash, which only a broker can vouch for. The nodes then know that the
    /// batches have been checked.
    fn writer_options(&self, gateway: &ClientOptions) -> ClientOptions {
        let mut options = self.credential.client_options(gateway);
        if let Some(secret) = self.credential.secret().filter(|_| !self.token().has(Action::Admin))
        {
            let hash = Secret::of_hash(hash_of(secret));
            options.token = gateway.token.as_ref().map(|own| hash.vouched_by(own)).or(Some(hash));
        }
        options
    }

    /// Like [`Account::client`], but the client reads only committed records.
    pub(crate) async fn committed_reader(
        &self,
        options: &KafkaOptions,
    ) -> Result<&Client, ClientError> {
        let connect = || {
            Box::pin(Client::connect(
                &options.targets,
                self.credential.client_options(&options.client),
            ))
        };
        self.committed_reader.get_or_try_init(connect).await
    }

    /// The client for reads at this level, if it has connected.
    pub(crate) fn reader(&self, isolation: Isolation) -> Option<&Client> {
        match isolation {
            Isolation::Uncommitted => self.client.get(),
            Isolation::Committed => self.committed_reader.get(),
        }
    }

    /// Makes the client compress its appends. If that fails, the next call tries again.
    pub(crate) async fn compress(&self, codec: Compression) {
        if let Some(client) = self.client.get() {
            _ = self.compresses.get_or_try_init(|| Box::pin(client.set_compression(codec))).await;
        }
    }

    /// Charges `amount` to the quota. If the quota is exceeded, returns the time to wait until.
    pub(crate) fn count(&self, usage: Usage, amount: usize) -> Option<Instant> {
        self.credential.meters.count(usage, amount)
    }

    /// Charges `amount` to the quota, and sleeps until usage is within the quota again.
    pub(crate) async fn charge(&self, usage: Usage, amount: usize) {
        if let Some(throttled_until) = self.count(usage, amount) {
            METRICS.throttles.inc();
            sleep_until(throttled_until).await;
        }
    }
}

fn hash_of(secret: &Secret) -> [u8; 32] {
    secret.known_hash().unwrap_or_else(|| {
        *digest(&SHA256, secret.expose().as_bytes()).as_ref().first_chunk().expect("32 bytes")
    })
}

#[derive(Debug)]
pub(crate) struct Accounts {
    client: Client,
    /// The account of all anonymous clients, if the gateway requires no token.
    open: Option<Arc<Account>>,
    /// By the hash of the secret, so that logins by PLAIN and by SCRAM share their quotas.
    by_hash: Mutex<HashMap<[u8; 32], Arc<Account>>>,
    lookups: Lookups,
    quota: Quota,
    budgets: Budgets,
}

impl Accounts {
    pub(crate) fn new(client: Client, options: &KafkaOptions) -> Accounts {
        let (quota, budgets) = (options.quota, Budgets::new(&options.memory));
        let open = || Arc::new(Account::new(Token::root(), None, quota, budgets.clone()));
        let open = options.client.token.is_none().then(open);
        let lookups = Lookups::new(LOOKUPS_MAX);
        Accounts { client, open, by_hash: Mutex::default(), lookups, quota, budgets }
    }

    /// Returns the SCRAM verifiers of the token with this name. A client that passes them may use
    /// the returned stand-in for its secret.
    pub(crate) async fn verifiers(
        &self,
        name: &str,
    ) -> Result<Option<(Secret, Verifiers)>, ClientError> {
        if Token::check_name(name).is_err() {
            return Ok(None);
        }
        let record = self.lookups.record_of(&self.client, name).await?;
        Ok(record.and_then(|it| Some((Secret::of_hash(it.stored.hash), *it.verifiers?))))
    }

    /// Returns the account that `secret` gives access to, if any. A gateway that requires no token
    /// ignores certificates, but still checks a password.
    pub(crate) async fn find(
        &self,
        secret: Option<Secret>,
    ) -> Result<Option<Arc<Account>>, ClientError> {
        let counts =
            |secret: &Secret| self.open.is_none() || secret.certificate_subject().is_none();
        let Some(secret) = secret.filter(counts) else { return Ok(self.open.clone()) };
        let Some(token) = self.lookups.token_of(&self.client, &secret, true).await? else {
            sleep(REFUSAL_DELAY).await;
            return Ok(None);
        };
        let hash = hash_of(&secret);
        let mut known = self.by_hash.lock().unwrap_or_else(PoisonError::into_inner);
        // Compare the tokens, because the permissions may have changed since the account was
        // cached, or a certificate's subject may have been bound to another token.
        if let Some(account) = known.get(&hash).filter(|account| *account.token() == token) {
            return Ok(Some(account.clone()));
        }
        if known.len() >= ACCOUNTS_KEPT_MAX {
            known.retain(|_, account| Arc::strong_count(account) > 1);
        }
        let mut account = Account::new(token, Some(secret), self.quota, self.budgets.share());
        known.get(&hash).into_iter().for_each(|old| account.take_over_from(old));
        Ok(Some(known.entry(hash).insert_entry(Arc::new(account)).get().clone()))
    }
}
