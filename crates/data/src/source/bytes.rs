//! Reads files as UTF-8: decompresses them and converts other encodings.

use encoding_rs::{DecoderResult, Encoding, UTF_16BE, UTF_16LE};
use flate2::bufread::MultiGzDecoder;
use std::cell::Cell;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;
use std::rc::Rc;

/// Maximum length of a row in bytes. A row is one training sample, so a longer one means a wrong file format.
pub(super) const LONGEST_ROW: u64 = 64 << 20;
/// Number of bytes that are examined to detect the file type.
const HEAD: u64 = 256 << 10;
const BUFFER: usize = 1 << 20;
const BYTE_ORDER_MARK: &[u8] = b"\xEF\xBB\xBF";

/// An opened file.
pub(super) struct Opened {
    /// The first bytes, decompressed and decoded; the whole content of a short file.
    pub(super) head: Vec<u8>,
    /// The complete content, including the first bytes.
    pub(super) reader: Box<dyn BufRead>,
    pub(super) compressed: bool,
}

/// First bytes of unsupported file types, with advice.
const OTHERS: &[(&[u8], &str)] = &[
    (b"PK\x03\x04", "it is an Excel workbook or a ZIP archive: save the sheet as \"CSV UTF-8\", or unpack the archive"),
    (b"\xD0\xCF\x11\xE0", "it is an Excel workbook: save the sheet as \"CSV UTF-8\""),
    (b"BZh", "it is compressed with bzip2: unpack it, or compress it with gzip or Zstandard"),
    (b"\xFD7zXZ\x00", "it is compressed with xz: unpack it, or compress it with gzip or Zstandard"),
    (b"ARROW1", "it is an Arrow file: write the rows as Parquet or JSON Lines"),
    (b"SQLite format 3", "it is a database: write its rows as CSV or JSON Lines"),
    (b"%PDF", "it is a PDF: save its text"),
];

pub(super) fn open(path: &Path) -> io::Result<Opened> {
    let (mut reader, compressed) = unpacked(path)?;
    let start = reader.fill_buf()?;
    if let Some((_, problem)) = OTHERS.iter().find(|(begins, _)| start.starts_with(begins)) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, *problem));
    }
    if start.starts_with(BYTE_ORDER_MARK) {
        reader.consume(BYTE_ORDER_MARK.len());
    } else if let Some((encoding, mark)) = utf_16(start) {
        reader.consume(mark);
        reader = Box::new(Decoded::new(reader, encoding));
    }
    let mut head = Vec::new();
    reader.by_ref().take(HEAD).read_to_end(&mut head)?;
    let reader = Box::new(BufReader::with_capacity(BUFFER, io::Cursor::new(head.clone()).chain(reader)));
    Ok(Opened { head, reader, compressed })
}

fn unpacked(path: &Path) -> io::Result<(Box<dyn BufRead>, bool)> {
    let mut file = BufReader::with_capacity(BUFFER, File::open(path)?);
    let start = file.fill_buf()?;
    Ok(if start.starts_with(&[0x1F, 0x8B]) {
        (Box::new(BufReader::with_capacity(BUFFER, MultiGzDecoder::new(file))), true)
    } else if start.starts_with(&[0x28, 0xB5, 0x2F, 0xFD]) {
        (Box::new(BufReader::with_capacity(BUFFER, zstd::Decoder::with_buffer(file)?)), true)
    } else {
        (Box::new(file), false)
    })
}

/// Detects UTF-16 and the length of its byte-order mark. Without a mark it is recognized by zero bytes, which no text
/// contains.
fn utf_16(start: &[u8]) -> Option<(&'static Encoding, usize)> {
    match start {
        [0xFF, 0xFE, ..] => Some((UTF_16LE, 2)),
        [0xFE, 0xFF, ..] => Some((UTF_16BE, 2)),
        &[first, 0, second, 0, ..] if first != 0 && second != 0 => Some((UTF_16LE, 0)),
        &[0, first, 0, second, ..] if first != 0 && second != 0 => Some((UTF_16BE, 0)),
        _ => None,
    }
}

/// Converts a text to UTF-8 while it is read.
struct Decoded<R> {
    inner: R,
    decoder: encoding_rs::Decoder,
    text: Vec<u8>,
    /// Number of bytes of `text` already read.
    read: usize,
    ended: bool,
}

impl<R: BufRead> Decoded<R> {
    fn new(inner: R, encoding: &'static Encoding) -> Self {
        Self { inner, decoder: encoding.new_decoder_without_bom_handling(), text: Vec::new(), read: 0, ended: false }
    }
}

impl<R: BufRead> BufRead for Decoded<R> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.read == self.text.len() && !self.ended {
            let bytes = self.inner.fill_buf()?;
            let last = bytes.is_empty();
            self.text.resize(BUFFER, 0);
            let (result, taken, written) = self.decoder.decode_to_utf8_without_replacement(bytes, &mut self.text, last);
            self.inner.consume(taken);
            self.text.truncate(written);
            self.read = 0;
            if let DecoderResult::Malformed(..) = result {
                return Err(io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-16"));
            }
            self.ended = last && result == DecoderResult::InputEmpty;
        }
        Ok(&self.text[self.read..])
    }

    fn consume(&mut self, amount: usize) {
        self.read = (self.read + amount).min(self.text.len());
    }
}

impl<R: BufRead> Read for Decoded<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.fill_buf()?.read(into)?;
        self.consume(count);
        Ok(count)
    }
}

/// Converts all line ends to line feeds and adds a missing one at the end.
pub(super) struct UnixLines<R> {
    inner: R,
    /// The last byte that was read.
    last: u8,
}

impl<R: Read> UnixLines<R> {
    pub(super) fn new(inner: R) -> Self {
        Self { inner, last: b'\n' }
    }
}

impl<R: Read> Read for UnixLines<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.inner.read(into)?;
            let (ends, Some(first)) = (count == 0, into.first_mut()) else { return Ok(0) };
            if ends {
                let lacks_end = !matches!(std::mem::replace(&mut self.last, b'\n'), b'\n' | b'\r');
                *first = b'\n';
                return Ok(usize::from(lacks_end));
            }
            let mut kept = 0;
            for at in 0..count {
                let (before, byte) = (self.last, into[at]);
                self.last = byte;
                if (before, byte) != (b'\r', b'\n') {
                    into[kept] = if byte == b'\r' { b'\n' } else { byte };
                    kept += 1;
                }
            }
            if kept > 0 {
                return Ok(kept);
            }
        }
    }
}

/// Fails when a row is longer than [`LONGEST_ROW`]. Otherwise a parser would keep the whole row in memory.
pub(super) struct RowLimited<R> {
    inner: R,
    left: RowLimit,
}

/// Number of bytes that a [`RowLimited`] reader may still return for the current row.
#[derive(Clone)]
pub(super) struct RowLimit(Rc<Cell<u64>>);

impl RowLimit {
    /// Starts the next row.
    pub(super) fn reset(&self) {
        self.0.set(LONGEST_ROW);
    }
}

impl<R: Read> RowLimited<R> {
    pub(super) fn new(inner: R) -> (Self, RowLimit) {
        let left = RowLimit(Rc::new(Cell::new(LONGEST_ROW)));
        (Self { inner, left: left.clone() }, left)
    }
}

impl<R: Read> Read for RowLimited<R> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let count = self.inner.read(into)?;
        let left = self.left.0.get().checked_sub(count as u64);
        let too_long = || io::Error::other(format!("it is longer than {} MiB", LONGEST_ROW >> 20));
        self.left.0.set(left.ok_or_else(too_long)?);
        Ok(count)
    }
}
