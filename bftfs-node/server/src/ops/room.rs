//! What runs out on a replica's disk as the files grow, weeks before it does.

use bftfs_fs::policy::DiskReport;

/// A disk fills up when less than this part of it is left.
const LEFT_PART: u64 = 10;
/// The room for a second copy of the files is low with a margin of less than this part of them.
const MARGIN_PART: u64 = 8;
/// About so many packs can a superblock list.
const PACKS_MAX: u64 = 400_000;
/// From 80 % on, packs are low if the rest has room for less than this part of what is stored.
const GROWTH_PART: u64 = 3;

const DISK: &str = "less than a tenth of the disk here is left: enlarge it, or move other files \
                    away";
const COPY: &str = "the disk here is running out of room for a second copy of the files, without \
                    which snapshots end all delegations: enlarge it";
const PACKS: &str = "this replica nears the limit of 400,000 local packs, at which it stops: raise \
                     `--pack-size`, or if that is 256M already, use cold packs";

/// The packs on a replica's own disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Packs {
    pub(crate) count: u64,
    pub(crate) bytes: u64,
    /// The size that a new one can reach.
    pub(crate) new_bytes: u64,
}

/// Which room is low.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct LowRoom {
    pub(crate) disk: bool,
    pub(crate) delegations: bool,
    pub(crate) packs: bool,
}

impl LowRoom {
    /// Snapshots could have to keep `copy_bytes`.
    pub(crate) fn of(disk: DiskReport, packs: Packs, copy_bytes: u64) -> Self {
        let left = disk.free_bytes.saturating_sub(disk.needed_bytes);
        let packs_left = PACKS_MAX.saturating_sub(packs.count);
        Self {
            // A small store on a disk that has other uses can still double.
            disk: left < (disk.total_bytes / LEFT_PART).min(packs.bytes),
            delegations: disk.total_bytes > 0
                && left < copy_bytes.saturating_add(copy_bytes / MARGIN_PART),
            packs: packs_left <= PACKS_MAX / 5
                && packs_left * packs.new_bytes < packs.bytes / GROWTH_PART,
        }
    }

    pub(crate) fn advice(self) -> impl Iterator<Item = String> {
        let all = [(self.disk, DISK), (self.delegations, COPY), (self.packs, PACKS)];
        all.into_iter().filter(|(is_low, _)| *is_low).map(|(_, text)| text.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const GB: u64 = 1_000_000_000;

    fn disk(free_bytes: u64, total_bytes: u64) -> DiskReport {
        let mut disk = DiskReport::default();
        (disk.free_bytes, disk.needed_bytes, disk.total_bytes) = (free_bytes, GB, total_bytes);
        disk
    }

    /// Full packs of the default size.
    fn packs(bytes: u64) -> Packs {
        Packs { count: bytes >> 26, bytes, new_bytes: 64 << 20 }
    }

    /// The archive of the manual, on a disk of 8 TB to which other programs add 4 GB a day.
    #[test]
    fn an_archive_is_warned_for_weeks_before_each_shortage() {
        let (mut delegations, mut full) = (0, 0);
        for day in 0.. {
            let (files, stored) = (day * 217 * GB / 100, day * 27 * GB / 10);
            let Some(left) = (7999 * GB).checked_sub(stored + day * 4 * GB) else { break };
            let low = LowRoom::of(disk(left + GB, 8000 * GB), packs(stored), files);
            delegations += u32::from(low.delegations && left >= files);
            full += u32::from(low.disk);
        }
        assert_eq!((delegations, full), (26, 119));
    }

    #[test]
    fn a_small_store_on_a_crowded_or_unmeasured_disk_gets_no_warning() {
        for disk in [disk(250 * GB, 500 * GB), disk(5 * GB, 500 * GB), DiskReport::default()] {
            assert_eq!(LowRoom::of(disk, packs(GB), GB).advice().count(), 0, "{disk:?}");
        }
    }

    #[test]
    fn many_packs_are_named_until_new_ones_are_larger() {
        let advice = |packs| LowRoom::of(DiskReport::default(), packs, 0).advice().collect();
        let [fewer, many] = [319_999, 320_000].map(|count| packs(count << 26));
        let larger = Packs { new_bytes: 256 << 20, ..many };
        let later =
            Packs { count: 361_000, bytes: many.bytes + 41_000 * larger.new_bytes, ..larger };
        assert_eq!([fewer, many, larger, later].map::<_, String>(advice), ["", PACKS, "", PACKS]);
    }
}
