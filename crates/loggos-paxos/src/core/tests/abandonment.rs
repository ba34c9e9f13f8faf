//! Tests of the first leader after `loggos recover`.

use loggos_base::{Abandonment, Ballot, Instant, NodeId, Slot};

use super::{config_of, effects_of};
use crate::testkit::Text;
use crate::{Config, Core, Effect, Input, Recovered, Write};

#[test]
fn survivor_drops_the_values_that_follow_a_lost_slot() {
    let abandonment =
        Abandonment { abandoned: vec![NodeId(2), NodeId(3)], survivors: vec![NodeId(1)] };
    let promised = Ballot { round: 1, node: NodeId(2) };
    let held = [(1, "before"), (3, "after"), (4, "epoch-1"), (5, "later")];
    let accepted = held.map(|(slot, text)| (Slot(slot), promised, Text::new(text))).to_vec();
    let recovered = Recovered { promised, accepted, ..Recovered::default() };
    let config = Config { abandonment, ..config_of(1) };
    let mut core = Core::new(config, recovered, Instant(0), 1).unwrap();

    let now = core.next_deadline().unwrap();
    let (mut inputs, mut proposed) = (vec![Input::Tick], Vec::new());
    while !inputs.is_empty() {
        for effect in effects_of(&mut core, now, inputs.remove(0)) {
            let Effect::Persist { id, write, .. } = effect else { continue };
            inputs.push(Input::Persisted(id));
            if let Write::Entry { value, .. } = write {
                proposed.push(value);
            }
        }
    }
    assert_eq!(proposed, ["before", "", "", "", ""].map(Text::new));
}
