//! AlterConfigs, which replaces all settings of a topic, broker or consumer group, and
//! IncrementalAlterConfigs, which changes some of them.

use loggos_client::Permission;
use loggos_gateway_common::kafka::table::{ATTEMPTS_MAX, contended};

use super::admin::change_each;
use super::call::Call;
use super::group_settings::{self, OF_GROUPS};
use super::operations::require_admin;
use super::resource::{Resource, Target};
use super::topic_changes::{Change, Changes, admin_failure};
use crate::brokers::Cluster;
use crate::caller::Caller;
use crate::error::{Code, Failure};
use crate::groups::scope_name;
use crate::settings::{self, Edit, Operation, Setting, Settings};
use crate::wire::{Decoded, Malformed, Reader, Writer};

/// Every gateway keeps the table of settings in memory. Only administrators may exceed this size.
const ROWS_MAX: usize = 10_000;

pub(super) type AlterConfigs = Alter<false>;
pub(super) type IncrementalAlterConfigs = Alter<true>;

#[derive(Debug)]
pub(super) struct Alter<const IS_INCREMENTAL: bool> {
    resources: Vec<(Resource, Vec<Edit>)>,
    is_dry_run: bool,
}

/// Reads a list of setting names and values as `Set` edits.
pub(super) fn read_values(input: &mut Reader) -> Decoded<Vec<Edit>> {
    input.structs(|input| {
        let (name, value) = (input.string()?, input.nullable_string()?);
        Ok(Edit { name, operation: Operation::Set, value })
    })
}

fn read_edits(input: &mut Reader) -> Decoded<Vec<Edit>> {
    input.structs(|input| {
        let name = input.string()?;
        let operation = match input.i8()? {
            0 => Operation::Set,
            1 => Operation::Delete,
            2 => Operation::Append,
            3 => Operation::Subtract,
            _ => return Err(Malformed("an operation on a setting is unknown")),
        };
        Ok(Edit { name, operation, value: input.nullable_string()? })
    })
}

impl<const IS_INCREMENTAL: bool> Alter<IS_INCREMENTAL> {
    fn apply(old: &Settings, known: &[Setting], edits: &[Edit]) -> Result<Settings, Failure> {
        let base = if IS_INCREMENTAL { old.clone() } else { Settings::default() };
        settings::edited(base, known, edits)
    }

    async fn alter(
        &self,
        caller: &Caller,
        cluster: &Cluster,
        resource: &Resource,
        edits: &[Edit],
    ) -> Result<(), Failure> {
        match resource.target(cluster)? {
            Target::Broker(id) => self.alter_broker(caller, id, edits).await,
            Target::Group(name) => self.alter_group(caller, name, edits).await,
            Target::Topic(name) => {
                let changes = Changes::of(caller, self.is_dry_run);
                let altered = changes.alter(Change::Configure, name, |topic| {
                    topic.settings = Self::apply(&topic.settings, settings::OF_TOPICS, edits)?;
                    Ok(())
                });
                altered.await
            }
        }
    }

    async fn alter_broker(&self, caller: &Caller, id: &str, edits: &[Edit]) -> Result<(), Failure> {
        require_admin(caller)?;
        let is_default = |edit: &&Edit| {
            settings::OF_TOPICS
                .iter()
                .filter_map(settings::default_of)
                .any(|name| name == edit.name)
        };
        if let Some(Edit { name, .. }) = edits.iter().find(is_default).filter(|_| !id.is_empty()) {
            let why = format!("{name} can only be set for all brokers: use --entity-default");
            return Err(Code::InvalidConfig.because(why));
        }
        self.alter_row(caller, "alter-broker", id, &settings::of_all_brokers(), edits).await?;
        caller.app.topics.apply_defaults().await.map_err(admin_failure)
    }

    async fn alter_group(
        &self,
        caller: &Caller,
        name: &str,
        edits: &[Edit],
    ) -> Result<(), Failure> {
        if !caller.allows(Permission::AlterConfigs, &scope_name(name)) {
            let why = "the token does not permit `manage` on this group";
            return Err(Code::GroupAuthorizationFailed.because(why));
        }
        self.alter_row(caller, "alter-group", &group_settings::key(name), OF_GROUPS, edits).await
    }

    /// Edits a row of the table of settings, and records `action` in the audit log.
    async fn alter_row(
        &self,
        caller: &Caller,
        action: &str,
        key: &str,
        known: &[Setting],
        edits: &[Edit],
    ) -> Result<(), Failure> {
        let table = &caller.app.topics.broker_settings;
        for _ in 0..ATTEMPTS_MAX {
            let rows = table.read().await.map_err(admin_failure)?;
            let old = rows.get(key).map(|row| row.value.clone()).unwrap_or_default();
            let new = Self::apply(&old, known, edits)?;
            if self.is_dry_run || new == *old {
                return table.compact_if_due().await.map_err(admin_failure);
            }
            if old.is_empty() && rows.len() >= ROWS_MAX && require_admin(caller).is_err() {
                return Err(Code::PolicyViolation.because("too many groups have settings"));
            }
            caller.audit(action, key).await.map_err(admin_failure)?;
            let new = (!new.is_empty()).then_some(new);
            table.swap(key, rows.get(key), new).await.map_err(admin_failure)?;
        }
        Err(admin_failure(contended("the settings")))
    }
}

impl<const IS_INCREMENTAL: bool> Call for Alter<IS_INCREMENTAL> {
    fn decode(input: &mut Reader) -> Decoded<Self> {
        let read = if IS_INCREMENTAL { read_edits } else { read_values };
        let resources = input.structs(|input| Ok((Resource::decode(input)?, read(input)?)))?;
        Ok(Alter { resources, is_dry_run: input.bool()? })
    }

    async fn serve(self, caller: &Caller, out: &mut Writer) {
        let cluster = caller.app.brokers.cluster().await;
        let results = change_each(&self.resources, |resource, edits| {
            self.alter(caller, &cluster, resource, edits)
        });
        out.throttle_time();
        out.structs(results.await, |out, (resource, result)| resource.write_result(out, &result));
    }
}
