//! Markers for the fields and variants that exist only from some level (version of the byte
//! formats) on. They are used with `#[serde(with = ...)]`.
//!
//! bincode has no field tags, and serde passes no context down to a field. So the codec keeps the
//! level of the current frame (one encoded value) in a thread-local variable for the duration of
//! one call.

use core::cell::Cell;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de, ser};

use crate::level::Level;
use crate::mutant::{self, Mutant};

std::thread_local! {
    /// Level of the frame that is being read or written. Other formats, such as JSON, have all
    /// fields.
    static FRAME_LEVEL: Cell<Level> = const { Cell::new(Level::HIGHEST) };
    /// Highest level of any marker found so far in the frame being read.
    static MARKED_LEVEL: Cell<Level> = const { Cell::new(Level::LOWEST) };
    /// Highest level that may be decoded.
    static READABLE_LEVEL: Cell<Level> = const { Cell::new(Level::HIGHEST) };
    /// Fields above this level are written with their defaults.
    static KEPT_LEVEL: Cell<Level> = const { Cell::new(Level::HIGHEST) };
}

/// Restores a thread-local variable when dropped, also after a panic.
struct RestoreGuard(&'static std::thread::LocalKey<Cell<Level>>, Level);

impl Drop for RestoreGuard {
    fn drop(&mut self) {
        self.0.set(self.1);
    }
}

/// Runs `work` as a daemon of `level` would: frames of a higher level cannot be decoded meanwhile.
pub fn with_readable_level<T>(level: Level, work: impl FnOnce() -> T) -> T {
    let _restore =
        RestoreGuard(&READABLE_LEVEL, READABLE_LEVEL.replace(level.min(READABLE_LEVEL.get())));
    work()
}

/// Returns the highest level that can be decoded at the moment.
pub fn readable_level() -> Level {
    READABLE_LEVEL.get()
}

/// Runs `write`, in which each field above `level` has its default.
pub(super) fn with_kept_level<T>(level: Level, write: impl FnOnce() -> T) -> T {
    let _restore = RestoreGuard(&KEPT_LEVEL, KEPT_LEVEL.replace(level));
    write()
}

/// Runs `work` on a frame of `level`. Also returns the level that the value needs, which is higher
/// than `level` if writing failed for that reason.
pub(super) fn with_frame_level<T>(level: Level, work: impl FnOnce() -> T) -> (T, Level) {
    let _restore = RestoreGuard(&FRAME_LEVEL, FRAME_LEVEL.replace(level));
    (work(), FRAME_LEVEL.get())
}

/// Reads a frame of `level`. Also returns the highest level that any of its parts belongs to.
pub(super) fn read_frame<T>(level: Level, read: impl FnOnce() -> T) -> (T, Level) {
    let _restore = RestoreGuard(&MARKED_LEVEL, MARKED_LEVEL.replace(Level::LOWEST));
    (with_frame_level(level, read).0, MARKED_LEVEL.get())
}

fn record_marker(level: Level) {
    MARKED_LEVEL.set(MARKED_LEVEL.get().max(level));
}

/// Fails if the frame being written is below `level`. The codec then starts over at that level.
fn require_level<E: ser::Error>(level: Level) -> Result<(), E> {
    if FRAME_LEVEL.get() >= level {
        return Ok(());
    }
    FRAME_LEVEL.set(level);
    Err(E::custom("the value needs a higher level"))
}

/// Marks a field that exists in frames from `LEVEL` on. In lower frames the field has its default
/// value and takes no bytes.
pub struct Field<const LEVEL: u8>;

impl<const LEVEL: u8> Field<LEVEL> {
    /// Writes the field, or nothing.
    ///
    /// # Errors
    /// The frame is of a lower level, and the field differs from its default.
    pub fn serialize<T, S>(value: &T, serializer: S) -> Result<S::Ok, S::Error>
    where
        T: Serialize + Default + PartialEq,
        S: Serializer,
    {
        let dropped = (KEPT_LEVEL.get() < Level(LEVEL)).then(T::default);
        let value = dropped.as_ref().unwrap_or(value);
        if FRAME_LEVEL.get() < Level(LEVEL) && *value == T::default() {
            return serializer.serialize_unit();
        }
        Variant::<LEVEL>::serialize(value, serializer)
    }

    /// Reads the field, or returns its default in a frame of a lower level.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de> + Default,
        D: Deserializer<'de>,
    {
        if FRAME_LEVEL.get() < Level(LEVEL) {
            Ok(T::default())
        } else {
            Variant::<LEVEL>::deserialize(deserializer)
        }
    }
}

/// Marks the content of an enum variant that exists only in frames from `LEVEL` on.
pub struct Variant<const LEVEL: u8>;

impl<const LEVEL: u8> Variant<LEVEL> {
    /// Writes the content.
    ///
    /// # Errors
    /// The frame is of a lower level.
    pub fn serialize<T: Serialize, S: Serializer>(
        value: &T,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        require_level(Level(LEVEL))?;
        value.serialize(serializer)
    }

    /// Reads the content.
    ///
    /// # Errors
    /// The frame is of a lower level, whose daemons cannot read it either.
    pub fn deserialize<'de, T, D>(deserializer: D) -> Result<T, D::Error>
    where
        T: Deserialize<'de>,
        D: Deserializer<'de>,
    {
        if FRAME_LEVEL.get() < Level(LEVEL) {
            return Err(de::Error::custom("a variant of a higher level"));
        }
        record_marker(Level(LEVEL));
        T::deserialize(deserializer)
    }
}

/// Serde adapter for a field that holds the level of a mesh. The field exists from level 3 on.
///
/// A frame that names a level is encoded at that level. So no older daemon can apply the entry that
/// raises the level, or start from a later snapshot.
pub mod mesh_level {
    use super::{Deserializer, Field, Level, Serializer, record_marker, require_level};

    pub fn serialize<S: Serializer>(level: &Level, serializer: S) -> Result<S::Ok, S::Error> {
        if *level <= Level::HIGHEST {
            require_level(*level)?;
        }
        Field::<3>::serialize(level, serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Level, D::Error> {
        Field::<3>::deserialize(deserializer).inspect(|level| record_marker(*level))
    }
}

/// Bytes that are a frame themselves, such as a command in a message. The outer frame gets at least
/// their level.
pub struct InnerFrame;

impl InnerFrame {
    /// Writes the bytes.
    ///
    /// # Errors
    /// The outer frame is of a lower level.
    pub fn serialize<S: Serializer>(frame: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        let level = Level::for_frame(frame);
        if level <= Level::HIGHEST {
            require_level(level)?;
        }
        serializer.serialize_bytes(frame)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        let frame: Vec<u8> = serde_bytes::deserialize(deserializer)?;
        record_marker(Level::for_frame(&frame));
        Ok(frame)
    }
}

/// [`InnerFrame`] for a log entry. A daemon of the lowest level would skip an entry that it cannot
/// read. Because the outer frame gets the entry's level, that daemon can neither receive such an
/// entry nor start from a disk that has one.
pub mod entry_frame {
    use super::{Deserializer, InnerFrame, Mutant, Serializer, mutant};

    /// Writes the frame, for serde's `with`.
    pub fn serialize<S: Serializer>(frame: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        if mutant::active(Mutant::UnknownEntrySkipped) {
            return serializer.serialize_bytes(frame);
        }
        InnerFrame::serialize(frame, serializer)
    }

    /// Reads the frame, for serde's `with`.
    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        InnerFrame::deserialize(deserializer)
    }
}
