//! The run that a connection's next appends may still join, by the client library's rules.

use loggos_client::runs::{AppendShape, Run, RunOffset, RunPlanner, SpanningRun};

#[derive(Debug, Default)]
pub(super) struct OpenRun {
    pub planner: RunPlanner,
    /// The appends go to several logs, and the group accepts runs that span them.
    pub may_span: bool,
    plain: Option<Run>,
    spanning: SpanningRun,
    places: Vec<RunOffset>,
    /// The blocks of the appends, which all have the same size.
    records: Vec<u8>,
}

impl OpenRun {
    #[inline(always)]
    pub(super) fn try_add(&mut self, shape: AppendShape, block: &[u8]) -> Option<RunOffset> {
        let mut place = RunOffset::default();
        if self.may_span {
            place = self.spanning.try_add(&self.planner, shape)?;
            self.places.push(place);
        } else if let Some(run) = &mut self.plain {
            run.try_add(shape).then_some(())?;
        } else {
            self.plain = Some(shape.can_merge().then(|| self.planner.begin(shape))?);
        }
        self.records.extend_from_slice(block);
        Some(place)
    }

    pub(super) fn records(&self) -> &[u8] {
        &self.records
    }

    /// The block to send instead of the plain records, if there are several parts.
    pub(super) fn spanning_block(&self) -> Option<Vec<u8>> {
        (self.spanning.parts() > 1).then(|| {
            let blocks = self.records.chunks_exact(self.records.len() / self.places.len());
            self.spanning.encode(self.places.iter().copied().zip(blocks))
        })
    }

    pub(super) fn clear(&mut self) {
        self.plain = None;
        self.spanning.clear();
        self.places.clear();
        self.records.clear();
    }
}
