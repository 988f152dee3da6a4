//! Readers that decompress, hash and limit what passes through them.

use std::cell::Cell;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::path::Path;

use anyhow::bail;
use data_encoding::HEXLOWER;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};
use sha2::{Digest as _, Sha256};

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Compression {
    None,
    Gzip,
    Zstandard,
}

pub(super) struct Hashing<R> {
    inner: R,
    state: Sha256,
}

/// Fails when it has used up its `room`. The reader of tar files keeps long names in memory, whatever their
/// size.
pub(super) struct Rationed<'a, R> {
    pub(super) inner: R,
    pub(super) room: &'a Cell<u64>,
}

/// Unlike the library's reader, it continues after the first frame.
struct Zstandard<R> {
    source: R,
    frame: FrameDecoder,
}

impl Compression {
    /// Media types and file names are often wrong, so the first bytes decide.
    pub(super) fn of(source: &mut impl BufRead) -> anyhow::Result<Self> {
        match source.fill_buf()? {
            [0x1f, 0x8b, ..] => Ok(Self::Gzip),
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Ok(Self::Zstandard),
            [0xfd, b'7', b'z', b'X', b'Z', ..] | [b'B', b'Z', b'h', _, b'1', ..] | [b'P', b'K', 3, 4, ..] => {
                bail!("it is compressed with xz, bzip2 or zip; decompress it, or use gzip or zstd")
            }
            [0xff, 0xfe, ..] => bail!("a shell has converted it to UTF-16; write it with `docker save -o`"),
            start if start.starts_with(b"version https://git-lfs") => {
                bail!("it is only a pointer of Git LFS; run `git lfs pull`")
            }
            _ => Ok(Self::None),
        }
    }
}

pub(super) fn decompressed<'a>(source: impl Read + 'a) -> anyhow::Result<Box<dyn Read + 'a>> {
    let mut source = BufReader::with_capacity(BUFFER_BYTES, source);
    Ok(match Compression::of(&mut source)? {
        Compression::None => Box::new(source),
        Compression::Gzip => Box::new(flate2::bufread::MultiGzDecoder::new(source)),
        Compression::Zstandard => Box::new(Zstandard { source, frame: FrameDecoder::new() }),
    })
}

/// SHA-256 in hexadecimal digits.
pub(super) fn hash(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha256::digest(bytes))
}

pub(super) fn unwritable(path: &Path) -> String {
    format!("cannot write {} (XDG_CACHE_HOME names another folder for the cache)", path.display())
}

pub(super) fn too_large(bytes_max: u64) -> String {
    format!("it unpacks to more than {} MiB; to allow that, raise `image-limit`", bytes_max >> 20)
}

impl<R: Read> Hashing<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, state: Sha256::new() }
    }

    /// Reads the rest, and returns the [`hash`] of everything.
    pub(super) fn finish(mut self) -> io::Result<String> {
        io::copy(&mut self, &mut io::sink())?;
        Ok(HEXLOWER.encode(&self.state.finalize()))
    }
}

impl<R: Read> Read for Hashing<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        self.state.update(&buffer[..count]);
        Ok(count)
    }
}

impl<R: Read> Read for Rationed<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(buffer)?;
        let left = self.room.get().checked_sub(count as u64);
        self.room.set(left.ok_or_else(|| io::Error::other("a header or the padding is larger than 1 MiB"))?);
        Ok(count)
    }
}

impl<R: Seek> Seek for Rationed<'_, R> {
    fn seek(&mut self, position: SeekFrom) -> io::Result<u64> {
        self.inner.seek(position)
    }
}

impl<R: BufRead> Read for Zstandard<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.frame.can_collect() == 0 {
            if !self.frame.is_finished() {
                let step = BlockDecodingStrategy::UptoBlocks(1);
                self.frame.decode_blocks(&mut self.source, step).map_err(io::Error::other)?;
            } else if self.source.fill_buf()?.is_empty() {
                return Ok(0);
            } else {
                match self.frame.reset(&mut self.source) {
                    Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame {
                        length,
                        ..
                    })) => {
                        io::copy(&mut self.source.by_ref().take(length.into()), &mut io::sink())?;
                    }
                    result => result.map_err(io::Error::other)?,
                }
            }
        }
        self.frame.read(buffer)
    }
}

pub(super) const HEADER_BYTES_MAX: u64 = 1 << 20;
const BUFFER_BYTES: usize = 128 << 10;
