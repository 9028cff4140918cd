//! The items that only this crate's command and Partisan's own tests use.
//!
//! They are not part of the API, and may change in any release. Each has no other public path.

pub mod check {
    pub use crate::check::arrival::Arrivals;
    pub use crate::check::partition::Partitions;
    pub use crate::check::safety::watch_with;

    pub mod broadcast {
        pub use crate::check::broadcast::*;
    }

    pub mod fixed {
        pub use crate::check::fixed::*;
    }

    pub mod hyparview {
        pub use crate::check::hyparview::*;
    }

    pub mod processes {
        pub use crate::check::processes::*;
    }

    pub mod scamp {
        pub use crate::check::scamp::*;
    }

    pub mod star {
        pub use crate::check::star::*;
    }
}

pub mod draw {
    pub use crate::draw::values::{draw, mix};
}

pub mod measure {
    pub mod broadcast {
        pub use crate::measure::broadcast::*;
    }
}

pub mod network {
    pub use crate::network::addresses::address;
}

pub mod paper {
    pub use crate::paper::*;
}

pub mod picture {
    pub use crate::picture::numbers::number;
}

pub mod run {
    pub use crate::run::fault::draw::draw_faults;
    pub use crate::run::sweep::{quoted, sweep_quietly};

    pub mod sparse {
        pub use crate::run::sparse::*;
    }
}

pub mod workload {
    pub use crate::check::payloads::Notice;
    pub use crate::check::processes::said::{Note, Parcel, Said};

    pub mod processes {
        pub use crate::run::workload::processes::*;
    }
}

pub mod world {
    pub mod trace {
        pub use crate::world::trace::*;
    }
}
