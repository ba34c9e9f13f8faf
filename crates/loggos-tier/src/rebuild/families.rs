//! Groups the record objects in the store by their original. A *family* is an uploaded object and
//! its rewrites, of which a manifest refers to at most one.
//!
//! Once the index is lost, nothing shows which member that was. The others are garbage, and an
//! earlier leader may be deleting them right now. So where there is a choice, a rebuild refers to
//! none of them, and writes a new member instead.

use std::collections::{BTreeMap, BTreeSet};

use loggos_io::tier::{ObjectId, Origin, TierView};

#[derive(Default)]
pub(crate) struct Family {
    pub members: BTreeSet<ObjectId>,
    /// The object among `members` that a still readable index of the old manifest refers to.
    pub indexed: Option<ObjectId>,
    /// The member that a new manifest may refer to, because it is known not to be garbage.
    pub trusted: Option<ObjectId>,
}

/// Groups each uploaded object with its rewritten copies. The key is the uploaded object's id.
#[derive(Default)]
pub(crate) struct Families(pub BTreeMap<ObjectId, Family>);

impl Families {
    pub(crate) fn of_listed(listed: impl IntoIterator<Item = ObjectId>) -> Families {
        let mut families = Families::default();
        families.add_listed(listed);
        families
    }

    pub(super) fn add_listed(&mut self, listed: impl IntoIterator<Item = ObjectId>) {
        for object in listed {
            self.0.entry(object.original()).or_default().members.insert(object);
        }
    }

    /// The listed objects that could replace `object`: its older or newer copies from rewrites.
    /// `None` if there are none, or if `object` itself is listed.
    pub(crate) fn substitutes(&self, object: ObjectId) -> Option<&BTreeSet<ObjectId>> {
        let family = self.0.get(&object.original())?;
        (!family.members.contains(&object)).then_some(&family.members)
    }

    /// Sets each family's `trusted` to the object that a new manifest can safely refer to. An
    /// object in `indexed` is always trusted. Otherwise, a member is trusted only if it is the
    /// family's sole member and cannot be garbage. If no object qualifies, `trusted` is `None`.
    /// `last_version` is the highest version that the old manifest refers to.
    pub(super) fn decide_trust(
        &mut self,
        indexed: BTreeSet<ObjectId>,
        view: &TierView,
        last_version: u64,
    ) {
        // Several upload attempts may share a version. Once the committed attempt has been
        // rewritten, the failed attempts are garbage and may vanish at any time. A listing does not
        // show which attempt was committed, so only that version's `indexed` objects are trusted.
        // For each version, collect the nonces of its attempts and whether any has been rewritten.
        let mut attempts = BTreeMap::<u64, (BTreeSet<u64>, bool)>::new();
        for (original, family) in &self.0 {
            let (nonces, has_rewrite) = attempts.entry(original.version).or_default();
            nonces.insert(original.nonce);
            *has_rewrite |= family.members.iter().any(|member| member != original);
        }
        for (original, family) in &mut self.0 {
            let (nonces, has_rewrite) = &attempts[&original.version];
            let has_choice = family.members.len() > 1 || nonces.len() > 1 && *has_rewrite;
            family.trusted = family.members.first().copied().filter(|only| {
                !has_choice
                    && only.version <= last_version
                    && view.lineage.origin(*only) != Origin::Foreign
            });
        }
        for object in indexed {
            let family = self.0.entry(object.original()).or_default();
            (family.indexed, family.trusted) = (Some(object), Some(object));
        }
    }
}
