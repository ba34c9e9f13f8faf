//! The phases of a run: found a cluster, turn placement on under load, change the cluster while
//! faults strike, heal it, and read everything back.

use loggos_base::{FEATURE_LEVEL_MAX, NodeId};
use loggos_client::{Client, ClientOptions};
use tokio::time::sleep;

use super::counts::Count;
use super::plan::address;
use super::workload::{Workload, connect};
use super::world::{Shared, outlast_faults, retry};
use super::{nemesis, operator, second_fault, settling};
use crate::checks::Violation;
use crate::plan::{Stream, millis, pick};

pub(super) async fn run(shared: &Shared) -> Result<(), Violation> {
    let plan = shared.borrow().plan;
    let mut rng = Stream::Scenario.rng(plan.seed);
    found(shared, pick(&mut rng, &[0, FEATURE_LEVEL_MAX])).await?;
    let client = connect(shared, &Vec::from_iter(plan.founder_ids())).await?;
    let workload = Workload::create_logs(&client, plan.groups).await?;
    let phases = async {
        sleep(millis(&mut rng, 0, 4000)).await;
        operator::turn_on(shared, &client, &mut rng).await?;
        tokio::try_join!(
            operator::run(shared, &client),
            operator::add_groups(shared, &client),
            nemesis::run(shared, &workload),
            Box::pin(workload.transactions.run(shared)),
            async {
                nemesis::strike_new_groups(shared).await;
                Ok(())
            },
        )?;
        shared.borrow_mut().keeper_crashes = 0;
        outlast_faults(shared).await;
        shared.borrow_mut().note(Count::Healed, "the cluster must now settle");
        tokio::try_join!(workload.require_progress(shared), settling::settle(shared))?;
        Box::pin(second_fault::run(shared, &client, &workload, &mut rng)).await?;
        workload.require_progress(shared).await
    };
    let result = tokio::select! {
        biased;
        result = Box::pin(workload.run(shared)) => result,
        never = nemesis::repeat_mail(shared, &client) => match never {},
        result = Box::pin(phases) => result,
    };
    result?;
    // Any one address must be enough, even that of a node without replicas.
    let map = shared.borrow().map();
    let listed = shared.borrow().select(|node| map.node(node.id).is_some());
    let reader = connect(shared, &[pick(&mut rng, &listed)]).await?;
    workload.finish(shared, reader).await?;
    settling::await_mail(shared).await
}

async fn found(shared: &Shared, feature_level: u16) -> Result<(), Violation> {
    let target = address(NodeId(1));
    let options = ClientOptions { allow_blank: true, ..shared.borrow_mut().client_options(None) };
    let client = retry("connect", || Client::connect([target.clone()], options.clone())).await?;
    retry("found the cluster", || client.init_at_level(&target, feature_level)).await?;
    Ok(())
}
