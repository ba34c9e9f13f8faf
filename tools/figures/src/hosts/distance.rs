//! Adds network delay between the members with the kernel's netem (`figures hosts --rtt`).
//!
//! Each member delays its packets to other members by half the round trip. Other traffic is
//! unaffected. A device with custom queueing rules is rejected and left unchanged. The commands
//! that remove the delay are saved in a file that the host's session runs on exit, so they also run
//! after an error, Ctrl-C or a lost connection.

use std::time::Duration;

use loggos_bench::hosts::{Host, HostError, UNDO};

use crate::error::Error;
use crate::os::shell::quoted;

/// Packets that netem holds. Its default of 1,000 would drop some on a long way.
const PACKETS_MAX: u32 = 1_000_000;

/// Shell that delays what the member at `index` sends to the other addresses.
fn delay_script(index: usize, addresses: &[&str], round_trip: Duration) -> String {
    let others = addresses.iter().enumerate().filter(|(other, _)| *other != index);
    let others = others.map(|(_, address)| quoted(address)).collect::<Vec<_>>().join(" ");
    let one_way_us = round_trip.as_micros() / 2;
    // HTB sends what no filter picks straight on, and the rate of its one class limits nothing.
    format!(
        r#"set -e; PATH=$PATH:/usr/sbin:/sbin
tc=$(command -v tc) || {{ echo 'tc is not installed' >&2; exit 1; }}
[ "$(id -u)" = 0 ] || tc="sudo -n $tc"
for member in {others}; do
    to=$(getent ahosts "$member" | sed 's/ .*//;q')
    dev=$(ip -o route get "$to" | sed 's/.* dev \([^ ]*\).*/\1/')
    if ! grep -qsF "dev $dev root" {UNDO}; then
        $tc qdisc add dev "$dev" root handle 1: htb
        echo "$tc qdisc del dev $dev root" >>{UNDO}
        $tc class add dev "$dev" parent 1: classid 1:1 htb rate 400gbit burst 16m cburst 16m \
            quantum 65536
        $tc qdisc add dev "$dev" parent 1:1 netem delay {one_way_us}us limit {PACKETS_MAX}
    fi
    case $to in *:*) kind='ipv6 u32 match ip6' ;; *) kind='ip u32 match ip' ;; esac
    $tc filter add dev "$dev" parent 1: protocol $kind dst "$to" flowid 1:1
done"#
    )
}

/// Does `act` while the members are `round_trip` further apart. After an error their sessions take
/// the delay away.
pub fn with_distance(
    members: &[Host],
    round_trip: Duration,
    act: impl FnOnce() -> Result<(), Error>,
) -> Result<(), Error> {
    let addresses: Vec<&str> = members.iter().map(|host| host.address.as_str()).collect();
    for (index, member) in members.iter().enumerate() {
        match member.session.run_script(&delay_script(index, &addresses, round_trip)) {
            Err(HostError::Failed(host, said)) if !member.session.has_failed() => {
                return Err(Error::Usage(format!(
                    "{host} does not permit --rtt ({said}): it needs a kernel with netem, `tc` as \
                     root or by `sudo` without a password, and a device without custom queueing \
                     rules"
                )));
            }
            result => result?,
        };
    }
    act()?;
    for member in members {
        member.session.run_script(&format!("if [ -e {UNDO} ]; then sh {UNDO} && rm {UNDO}; fi"))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn member_delays_the_others_by_half() {
        let script = delay_script(1, &["a", "b", "c"], Duration::from_millis(1));
        assert!(script.contains("in a c; do") && script.contains("delay 500us"), "{script}");
    }
}
