//! An administrator who creates access tokens, changes their rules, and revokes them while their
//! holders append.

use std::time::Duration;

use loggos_base::rng::Rng;
use loggos_base::{Action, Secret, Token};
use loggos_client::{Client, ClientOptions};
use tokio::time::{Instant, sleep};

use super::Caller;
use crate::checks::Violation;
use crate::placement::checks::{TokenStage, ensure};
use crate::placement::counts::Count;
use crate::placement::world::retry;
use crate::plan::{millis, pick};

pub(super) async fn run(admin: &Caller<'_>, mut rng: Rng) -> Result<(), Violation> {
    loop {
        sleep(millis(&mut rng, 10, 1000)).await;
        let lifetime = millis(&mut rng, 0, 4000);
        create_and_revoke(admin, lifetime, &mut rng).await?;
    }
}

/// Takes a new token through its life, if the cluster requires tokens. The token is bound to a
/// subject for which root vouches, because an ordinary secret would not come from the seed.
pub(super) async fn create_and_revoke(
    admin: &Caller<'_>,
    lifetime: Duration,
    rng: &mut Rng,
) -> Result<(), Violation> {
    let Some(root) = admin.shared.borrow().plan.root_token() else { return Ok(()) };
    let name = format!("token-{:x}", rng.next_u64());
    let (has_rule, rule) = (rng.next_u64() & 1 == 0, ["append:*".to_owned()]);
    let mut token = Token { name: name.clone(), ..Token::default() };
    if !has_rule {
        (token.actions, token.logs) = (vec![Action::Append], vec!["*".to_owned()]);
    }
    retry("create a token", || admin.client.create_certificate_token(&token, &name)).await?;
    admin.checker().tokens.set_stage(&name, TokenStage::Created)?;
    if has_rule {
        retry("grant a rule", || admin.client.grant(&name, &rule)).await?;
    }
    sleep(lifetime).await;

    let secret = Secret::of_certificate(&name).expect("the subject is valid").vouched_by(&root);
    let options = admin.shared.borrow_mut().client_options(None);
    let options = ClientOptions { token: Some(secret), ..options };
    let client = Client::of_map(&admin.shared.borrow().map(), &[], options);
    let log = pick(rng, admin.workload.lasting.borrow().as_slice());
    let holder = Caller { client, ..*admin }.worker(log);
    let [before, during, after] = [(); 3].map(|()| rng.next_u64().to_le_bytes().to_vec());
    if holder.append(before).await? {
        admin.count(Count::TokenUsed);
    }

    if has_rule {
        retry("withdraw a rule", || admin.client.withdraw(&name, &rule)).await?;
        admin.checker().journal.note(Count::RuleWithdrawn, &name);
        // A delayed copy of the grant may arrive in the meantime.
        sleep(millis(rng, 0, 1000)).await;
        let is_stored = holder.append(rng.next_u64().to_le_bytes().to_vec()).await?;
        ensure!(!is_stored, "tokens", "{name} appends to log {log} after a withdrawal");
        retry("grant a rule again", || admin.client.grant(&name, &rule)).await?;
        // The denied append must not have left a gap in the holder's session.
        let deadline = Instant::now() + Duration::from_secs(150);
        while !holder.append(rng.next_u64().to_le_bytes().to_vec()).await? {
            ensure!(Instant::now() < deadline, "liveness", "{name} cannot append after a grant");
            sleep(Duration::from_millis(100)).await;
        }
    }

    admin.checker().tokens.set_stage(&name, TokenStage::Revoking)?;
    let revoking = async {
        retry("revoke a token", || admin.client.revoke_token(&name)).await?;
        admin.checker().tokens.set_stage(&name, TokenStage::Revoked)
    };
    let racing = async {
        sleep(millis(rng, 0, 50)).await;
        holder.append(during).await
    };
    tokio::try_join!(revoking, racing)?;
    admin.checker().journal.note(Count::TokenRevoked, &name);
    let is_stored = holder.append(after).await?;
    ensure!(!is_stored, "tokens", "the revoked {name} appends to log {log}");
    Ok(())
}
