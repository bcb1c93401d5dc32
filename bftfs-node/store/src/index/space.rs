//! How much room the replica needs on its disk, and whether it has it.

#[derive(Debug, Default)]
pub(crate) struct Space {
    demand: Demand,
    is_awaited: bool,
}

/// What the host of the replica has last said of the disk.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Demand {
    /// Whether the replica reports a shortage.
    pub(crate) is_short: bool,
    /// The free space below which it does.
    pub(crate) needed_bytes: u64,
    /// The size of the blocks that the next checkpoints will add.
    pub(crate) unstored_bytes: u64,
}

impl Space {
    pub(crate) fn demand(&self) -> Demand {
        self.demand
    }

    pub(crate) fn set_demand(&mut self, demand: Demand) {
        self.demand = demand;
    }

    /// Whether the disk is full, and the store waits for packs to go cold.
    pub(crate) fn is_awaited(&self) -> bool {
        self.is_awaited
    }

    pub(crate) fn set_awaited(&mut self, is_awaited: bool) {
        self.is_awaited = is_awaited;
    }
}
