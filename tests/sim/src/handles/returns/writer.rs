//! A program with one open file. The ledger notes each of its calls.

use std::cell::RefCell;
use std::rc::Rc;

use bftfs_file_client::FileCall;
use bftfs_fs::{
    Ino, Lock, LockClass, LockKind, Operation, ROOT, RenameMode, SetAttributes, Touch, XattrMode,
};
use bytes::Bytes;

use crate::handles::process::{File, Process, Returns, call_of};
use crate::handles::troubles::{Point, SECOND};

use super::Habits;
use super::ledger::{Deed, Effect, Instant, Kind, Ledger, Part};

/// The small places of a file that is no log. A large one follows them.
pub(super) const PLACES: u32 = 4;
/// The copies of a record in a large write: 96 KiB.
pub(super) const BULK_COPIES: u32 = 12 << 10;
/// The large appends to one file, so that one read returns all of it.
const BULK_APPENDS_MAX: u32 = 4;
/// The mode of a new file.
pub(super) const FIRST_MODE: u16 = 0o666;
/// The extended attribute that programs set.
pub(super) const LABEL: &str = "user.label";

/// A name in a directory.
pub(super) type Name = (Ino, Bytes);

/// A file, as all programs know it.
#[derive(Clone, Debug)]
pub(super) struct Sheet {
    pub(super) ino: Ino,
    /// The mount that has made it.
    pub(super) maker: usize,
    /// It is only appended to. Other files are written at their places, and truncated.
    is_log: bool,
    /// What the last call that succeeded has called it.
    name: Rc<RefCell<Name>>,
}

pub(super) struct Writer<'a> {
    ledger: &'a RefCell<Ledger>,
    me: &'a Process<'a>,
    file: File,
    pub(super) sheet: Sheet,
    /// It has made the file, and has closed no descriptor of it.
    is_new: bool,
    bulk_appends: u32,
}

/// How often a write repeats this record.
pub(super) const fn copies_of(record: u64) -> usize {
    (record & 0xffff_ffff) as usize
}

fn instant(me: &Process<'_>) -> Instant {
    Instant { order: me.number(), at: me.now() }
}

/// What a call is about to do.
struct Intent {
    what: &'static str,
    point: Point,
    kind: Kind,
    ino: Option<Ino>,
    effects: Vec<Effect>,
}

/// Makes a call, and notes it. An outage may begin before it, or at any time soon afterwards.
async fn perform<T>(
    ledger: &RefCell<Ledger>,
    me: &Process<'_>,
    Intent { what, point, kind, ino, effects }: Intent,
    call: impl Future<Output = Returns<T>>,
) -> Returns<T> {
    let outage = me.tempt(point);
    let began = instant(me);
    let returned = call.await;
    let result = returned.as_ref().map(drop).map_err(|failed| *failed);
    let (mount, process, ended) = (me.mount, me.id, instant(me));
    let deed = Deed { what, mount, process, ino, kind, effects, began, ended, result };
    me.kernel().trace.note(ended.at, format!("{deed}"));
    ledger.borrow_mut().deeds.push(deed);
    let outage = outage.or_else(|| (kind != Kind::Early).then(|| me.tempt(point)).flatten());
    if let Some(lasts) = outage.filter(|_| me.one_in(3)) {
        me.sleep(lasts + me.draw(0..2 * SECOND)).await;
    }
    returned
}

/// The same for a call that makes this name for a new file or directory.
async fn make<T>(
    (ledger, me): (&RefCell<Ledger>, &Process<'_>),
    (what, (parent, name)): (&'static str, Name),
    call: impl Future<Output = Returns<T>>,
    ino_of: impl Fn(&T) -> Ino,
) -> Returns<T> {
    let part = Part::Name(parent, name);
    let (effects, before) = (vec![(part, None)], ledger.borrow().deeds.len());
    let intent = Intent { what, point: Point::Named, kind: Kind::Waits, ino: None, effects };
    let made = perform(ledger, me, intent, call).await?;
    let deeds = &mut ledger.borrow_mut().deeds[before..];
    let deed = deeds.iter_mut().find(|deed| deed.process == me.id).expect("it was noted");
    (deed.ino, deed.effects[0].1) = (Some(ino_of(&made)), Some(ino_of(&made).0));
    Ok(made)
}

pub(super) async fn mkdir(ledger: &RefCell<Ledger>, me: &Process<'_>, parent: Ino) -> Returns<Ino> {
    let name = me.new_name();
    make((ledger, me), ("mkdir", (parent, name.clone())), me.mkdir(parent, name), |ino| *ino).await
}

impl<'a> Writer<'a> {
    /// With `O_EXCL`.
    pub(super) async fn create(
        ledger: &'a RefCell<Ledger>,
        me: &'a Process<'a>,
        name: Name,
        is_log: bool,
    ) -> Returns<Self> {
        let call = me.create(name.0, name.1.clone());
        let file = make((ledger, me), ("create", name.clone()), call, |file| file.ino).await?;
        let sheet = Sheet { ino: file.ino, maker: me.mount, is_log, name: Rc::new(name.into()) };
        Ok(Self { ledger, me, file, sheet, is_new: true, bulk_appends: 0 })
    }

    pub(super) async fn open(
        ledger: &'a RefCell<Ledger>,
        me: &'a Process<'a>,
        sheet: Sheet,
    ) -> Returns<Self> {
        let file = me.open(sheet.ino, true).await?;
        Ok(Self { ledger, me, file, sheet, is_new: false, bulk_appends: 0 })
    }

    /// Makes a call on the file. Returns whether it has succeeded.
    async fn call(
        &self,
        (what, point, kind): (&'static str, Point, Kind),
        effects: Vec<Effect>,
        call: FileCall,
    ) -> bool {
        let intent = Intent { what, point, kind, ino: Some(self.file.ino), effects };
        perform(self.ledger, self.me, intent, self.me.call(call)).await.is_ok()
    }

    fn change(&self, operation: Operation) -> FileCall {
        FileCall::Change { open: self.file.open, parts: vec![operation], synced: false }
    }

    /// Takes one step. Returns false after the removal of the file.
    pub(super) async fn step(&mut self, habits: Habits) -> bool {
        let me = self.me;
        match me.draw(0..24) {
            0 | 1 if self.is_new => self.initialize().await,
            2 => self.chmod().await,
            3 if !self.sheet.is_log => self.truncate().await,
            4 | 5 => self.rename().await,
            6 => self.link().await,
            7 if me.one_in(2) => {
                self.unlink().await;
                return false;
            }
            8 => self.sync_or_close_another().await,
            9 => self.read().await,
            _ if habits.locks && !me.one_in(4) => self.write_under_lock(habits).await,
            _ => self.write(habits).await,
        }
        if me.one_in(3) {
            me.sleep(me.moment()).await;
        }
        true
    }

    /// A read is no change, although it may update atime.
    pub(super) async fn read(&self) {
        let _read = self.me.read(self.file, 0..PLACES, Touch::Relative).await;
    }

    async fn write(&mut self, habits: Habits) {
        let (me, ino, append) = (self.me, self.file.ino, self.sheet.is_log);
        let is_large = habits.bulk && self.bulk_appends < BULK_APPENDS_MAX && me.one_in(3);
        self.bulk_appends += u32::from(is_large && append);
        let (place, copies) =
            if is_large { (PLACES, BULK_COPIES) } else { (me.kernel().rng.u32(0..PLACES), 1) };
        let record = me.number() << 32 | u64::from(copies);
        let data = record.to_le_bytes().repeat(copies_of(record)).into();
        let (what, part, offset) = if append {
            ("append", Part::End(ino), 0)
        } else {
            ("write", Part::Place(ino, place), u64::from(place) * 8)
        };
        let call = self.change(Operation::Write { ino, offset, append, data });
        self.call((what, Point::Wrote, Kind::Early), vec![(part, Some(record))], call).await;
    }

    pub(super) async fn write_under_lock(&mut self, habits: Habits) {
        let (me, open) = (self.me, self.file.open);
        let call = |kind| {
            let lock = Lock { start: 0, end: 0, kind, owner: me.owner, pid: 1 };
            FileCall::Lock { open, lock, class: LockClass::Fcntl, wait: false }
        };
        let lock = ("lock", Point::Wrote, Kind::Locks);
        if self.call(lock, Vec::new(), call(LockKind::Write)).await {
            self.write(habits).await;
            let unlock = ("unlock", Point::Locked, Kind::Unlocks);
            self.call(unlock, Vec::new(), call(LockKind::Unlock)).await;
        }
    }

    fn new_mode(&self) -> (Operation, Effect) {
        // Only root can go on without the owner's rights to read and write.
        let bits = if self.me.kernel().uid == 0 { 0o777 } else { 0o177 };
        let (ino, flipped) = (self.file.ino, self.me.kernel().rng.u16(1..=bits));
        let mode = Some((FIRST_MODE ^ flipped).into());
        let set = SetAttributes { mode, ..SetAttributes::default() };
        (Operation::Setattr { ino, set, open: false }, (Part::Mode(ino), Some(flipped.into())))
    }

    fn new_label(&self) -> (Operation, Effect) {
        let (ino, label) = (self.file.ino, self.me.number());
        let value = Bytes::copy_from_slice(&label.to_le_bytes());
        let set = Operation::Setxattr { ino, name: LABEL.into(), value, mode: XattrMode::Set };
        (set, (Part::Label(ino), Some(label)))
    }

    /// As cp and tar do before the close.
    async fn initialize(&self) {
        let (operation, effect) =
            if self.me.one_in(2) { self.new_mode() } else { self.new_label() };
        let call = FileCall::Initialize { open: self.file.open, call: call_of(operation) };
        self.call(("initialize", Point::Wrote, Kind::Early), vec![effect], call).await;
    }

    /// After the first close, the maker's own calls wait like any other.
    async fn chmod(&self) {
        let (operation, effect) =
            if self.me.one_in(4) { self.new_label() } else { self.new_mode() };
        let call = if !self.is_new && self.sheet.maker == self.me.mount && self.me.one_in(2) {
            FileCall::Initialize { open: self.file.open, call: call_of(operation) }
        } else {
            FileCall::Plain(call_of(operation))
        };
        self.call(("chmod", Point::Changed, Kind::Waits), vec![effect], call).await;
    }

    async fn truncate(&self) {
        let (ino, kept) = (self.file.ino, self.me.kernel().rng.u32(0..=PLACES));
        let set = SetAttributes { size: Some(u64::from(kept) * 8), ..SetAttributes::default() };
        let effects = (kept..=PLACES).map(|place| (Part::Place(ino, place), Some(0))).collect();
        let call = self.change(Operation::Setattr { ino, set, open: true });
        self.call(("truncate", Point::Changed, Kind::Waits), effects, call).await;
    }

    fn removal(&self, operation: Operation) -> FileCall {
        FileCall::Remove { call: call_of(operation), is_sought: self.me.one_in(8) }
    }

    async fn rename(&self) {
        let (parent, name) = self.sheet.name.borrow().clone();
        let (new_parent, new_name) =
            (if self.me.one_in(8) { ROOT } else { parent }, self.me.new_name());
        let effects = vec![
            (Part::Name(parent, name.clone()), Some(0)),
            (Part::Name(new_parent, new_name.clone()), Some(self.file.ino.0)),
        ];
        let (renamed, mode) = ((new_parent, new_name.clone()), RenameMode::Replace);
        let rename = Operation::Rename { parent, name, new_parent, new_name, mode, keep: false };
        if self.call(("rename", Point::Named, Kind::Waits), effects, self.removal(rename)).await {
            self.sheet.name.replace(renamed);
        }
    }

    async fn link(&self) {
        let (ino, parent, name) = (self.file.ino, self.sheet.name.borrow().0, self.me.new_name());
        let effects = vec![(Part::Name(parent, name.clone()), Some(ino.0))];
        let call = FileCall::Plain(call_of(Operation::Link { ino, parent, name }));
        self.call(("link", Point::Named, Kind::Waits), effects, call).await;
    }

    async fn unlink(&self) {
        let (parent, name) = self.sheet.name.borrow().clone();
        let effects = vec![(Part::Name(parent, name.clone()), Some(0))];
        let call = self.removal(Operation::Unlink { parent, name, keep: false });
        self.call(("unlink", Point::Named, Kind::Waits), effects, call).await;
    }

    /// Syncs the file, has a child close it, or closes a descriptor that only reads.
    async fn sync_or_close_another(&mut self) {
        let (me, open) = (self.me, self.file.open);
        if me.one_in(3) {
            self.call(("fsync", Point::Closed, Kind::Reports), vec![], FileCall::Sync(open)).await;
        } else if me.one_in(2) {
            self.is_new = false;
            let call = FileCall::Flush { open, owner: me.number() };
            self.call(("close by a child", Point::Closed, Kind::Reports), vec![], call).await;
        } else if let Ok(File { open, .. }) = me.open(self.file.ino, false).await {
            let call = FileCall::Flush { open, owner: me.number() };
            self.call(("close by a reader", Point::Closed, Kind::Waits), vec![], call).await;
            me.release(open);
        }
    }

    pub(super) async fn close(self) {
        let call = FileCall::Flush { open: self.file.open, owner: self.me.owner };
        self.call(("close", Point::Closed, Kind::Closes), Vec::new(), call).await;
        self.me.release(self.file.open);
    }
}
