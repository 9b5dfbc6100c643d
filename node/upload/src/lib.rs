//! Uploads files from a laptop or a CI runner to a server: sources to build, finished files, or a
//! signed release.
//!
//! An upload has a *list*, which names the chunks of all its files. The list travels as chunks too,
//! so an update of many files sends only the changed part of it. The client streams
//! [requests](baton_api::upload::UploadRequest), and waits for a response three times:
//!
//! ```text
//! Begin(list)             ->  which chunks of the list are missing
//! Put… Offer(list)        ->  which chunks of the files are missing
//! Put… Finish(list)       ->  done
//! ```
//!
//! The server keeps no state but its [`cache`] of chunks, so an interrupted upload just begins
//! again, and skips what has arrived. A chunk in one of the server's releases is not missing either.
//!
//! With each list of missing chunks, the server names a *base*: its chunks that the missing ones probably replace.
//! The client sends patches against those that it has kept from its last upload, or whose signatures it asks for.
//!
//! A [`UploadTransport`] carries the requests as the body of an HTTP request, over ssh or with a key.
//!
//! - `sender`, `receiver`: the two sides of the protocol
//! - `base`, `encoder`: the server's and the client's part of the patches
//! - `file_list`: the list of an upload that is not signed yet

mod base;
pub mod cache;
mod encoder;
mod file_list;
mod receiver;
mod sender;
mod sent_chunks;
#[cfg(test)]
mod tests;
mod upload;

pub use receiver::{UploadReceiver, UploadedChunks};
pub use sender::{SentUpload, UploadObserver, UploadStats, UploadTransport};
pub use upload::Upload;
