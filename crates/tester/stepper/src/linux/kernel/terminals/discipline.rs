//! A terminal's line discipline: line editing, echo, and the translation of input and output.
//!
//! It follows termios(3) and is tested against the kernel. Parity, case conversion and `ECHOPRT` have no
//! effect.

use std::collections::VecDeque;

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the file names most flags of termios"))]
use libc::*;

#[derive(Clone, Default)]
pub(crate) struct Discipline {
    settings: Termios,
    /// The input that the slave can read.
    input: VecDeque<u8>,
    /// In canonical mode, the length of each line in `input`, and the line that is being edited.
    lengths: VecDeque<usize>,
    line: Vec<u8>,
    is_next_literal: bool,
    /// What the master can read.
    pub(crate) output: VecDeque<u8>,
    /// Whether flow control keeps the slave from writing.
    pub(crate) is_stopped: bool,
    /// The cursor's column, and the one in which the edited line begins.
    column: usize,
    line_column: usize,
}

/// A `struct termios2`, which is the kernel's `struct termios` followed by two speeds.
#[derive(Clone, Copy)]
pub(crate) struct Termios(pub(crate) [u8; 44]);

impl Discipline {
    pub(crate) fn settings(&self) -> Termios {
        self.settings
    }

    pub(crate) fn configure(&mut self, settings: Termios) {
        let old = std::mem::replace(&mut self.settings, settings);
        if old.input(IXON) && !settings.input(IXON) {
            self.is_stopped = false;
        }
        if old.local(ICANON) != settings.local(ICANON) {
            self.input.extend(self.line.drain(..));
            self.lengths.clear();
            self.is_next_literal = false;
            if settings.local(ICANON) && !self.input.is_empty() {
                self.lengths.push_back(self.input.len());
            }
        }
    }

    pub(crate) fn unread_bytes(&self) -> usize {
        self.input.len()
    }

    /// Whether a read would find something, if only an end of file.
    pub(super) fn has_input(&self) -> bool {
        !self.input.is_empty() || !self.lengths.is_empty()
    }

    /// How much more the master may write.
    pub(super) fn input_room(&self) -> usize {
        QUEUE_BYTES.saturating_sub(self.input.len().max(self.lengths.len()))
    }

    pub(super) fn output_room(&self) -> usize {
        if self.is_stopped { 0 } else { QUEUE_BYTES.saturating_sub(self.output.len()) }
    }

    /// Takes input, and at most one line in canonical mode.
    pub(crate) fn read(&mut self, capacity: usize) -> Vec<u8> {
        let available = self.lengths.pop_front().unwrap_or(self.input.len());
        if self.settings.local(ICANON) && available > capacity {
            self.lengths.push_front(available - capacity);
        }
        self.input.drain(..available.min(capacity)).collect()
    }

    pub(crate) fn discard_input(&mut self) {
        self.input.clear();
        self.lengths.clear();
        self.line.clear();
    }

    /// Handles a byte from the master. Returns the signal for the foreground group, if the byte is its key.
    pub(crate) fn receive(&mut self, byte: u8) -> Option<c_int> {
        let kept = self.output.len().max(QUEUE_BYTES);
        let signal = self.interpret(if self.settings.input(ISTRIP) { byte & 0x7f } else { byte });
        // An echo that finds no room is lost.
        self.output.truncate(kept);
        signal
    }

    /// Handles bytes from the slave.
    pub(crate) fn print(&mut self, bytes: &[u8]) {
        if !self.settings.output(OPOST) {
            self.output.extend(bytes);
            return;
        }
        for &byte in bytes {
            self.translate_output(byte);
        }
    }

    fn interpret(&mut self, byte: u8) -> Option<c_int> {
        let settings = self.settings;
        if std::mem::take(&mut self.is_next_literal) {
            self.insert(byte);
            return None;
        }
        if settings.input(IXON) && (settings.is_key(VSTART, byte) || settings.is_key(VSTOP, byte)) {
            self.is_stopped = !settings.is_key(VSTART, byte);
            return None;
        }
        let signal = [(VINTR, SIGINT), (VQUIT, SIGQUIT), (VSUSP, SIGTSTP)]
            .into_iter()
            .find_map(|(key, signal)| (settings.local(ISIG) && settings.is_key(key, byte)).then_some(signal));
        if settings.input(IXON) && (signal.is_some() || settings.input(IXANY)) {
            self.is_stopped = false;
        }
        match byte {
            _ if signal.is_some() => {
                if !settings.local(NOFLSH) {
                    self.discard_input();
                }
                self.echo(byte);
            }
            b'\r' if settings.input(IGNCR) => {}
            b'\r' if settings.input(ICRNL) && settings.local(ICANON) => self.edit(b'\n'),
            b'\r' if settings.input(ICRNL) => {
                self.print_if(ECHO, b"\n");
                self.input.push_back(b'\n');
            }
            b'\n' if settings.input(INLCR) => self.edit(b'\r'),
            _ => self.edit(byte),
        }
        signal
    }

    fn edit(&mut self, byte: u8) {
        let settings = self.settings;
        let is_extension = |key| settings.local(IEXTEN) && settings.is_key(key, byte);
        if !settings.local(ICANON) {
            self.insert(byte);
        } else if settings.is_key(VERASE, byte) {
            match self.pop_character() {
                Some(erased) if settings.local(ECHOE) => self.rub_out(erased),
                Some(_) => self.echo(byte),
                None => {}
            }
        } else if is_extension(VWERASE) {
            let is_in_word = |it: u8| it.is_ascii_alphanumeric() || it == b'_' || !it.is_ascii();
            self.erase_while(|it| !is_in_word(it));
            self.erase_while(is_in_word);
        } else if settings.is_key(VKILL, byte) {
            if settings.local(ECHOE | ECHOK | ECHOKE) {
                self.erase_while(|_| true);
            } else if !self.line.is_empty() {
                self.line.clear();
                self.echo(byte);
                self.print_if(ECHO | ECHOK, b"\n");
            }
        } else if is_extension(VLNEXT) {
            self.is_next_literal = true;
            self.print_if(ECHO | ECHOCTL, b"^\x08");
        } else if is_extension(VREPRINT) && settings.local(ECHO) {
            self.echo(byte);
            self.print(b"\n");
            for typed in self.line.clone() {
                self.echo(typed);
            }
        } else if byte == b'\n' {
            if settings.local(ECHO) || settings.local(ECHONL) {
                self.print(b"\n");
            }
            self.line.push(byte);
            self.end_line();
        } else if settings.is_key(VEOF, byte) {
            self.end_line();
        } else {
            self.insert(byte);
            if settings.is_key(VEOL, byte) || is_extension(VEOL2) {
                self.end_line();
            }
        }
    }

    fn insert(&mut self, byte: u8) {
        if self.line.is_empty() && self.settings.local(ECHO) {
            self.line_column = self.column;
        }
        self.echo(byte);
        if !self.settings.local(ICANON) {
            self.input.push_back(byte);
        } else if self.line.len() < LINE_BYTES_MAX {
            self.line.push(byte);
        }
    }

    fn end_line(&mut self) {
        self.lengths.push_back(self.line.len());
        self.input.extend(self.line.drain(..));
    }

    /// Removes the line's last character, and returns its first byte.
    fn pop_character(&mut self) -> Option<u8> {
        let start = self.line.iter().rposition(|&byte| !self.settings.is_continuation(byte))?;
        self.line.drain(start..).next()
    }

    fn erase_while(&mut self, selects: impl Fn(u8) -> bool) {
        while self.line.last().is_some_and(|&byte| selects(byte))
            && let Some(erased) = self.pop_character()
        {
            self.rub_out(erased);
        }
    }

    /// Takes back the echo of a character that has just left the line.
    fn rub_out(&mut self, erased: u8) {
        if erased != b'\t' {
            self.print_if(ECHO, &b"\x08 \x08".repeat(self.settings.echo_width(erased)));
        } else if self.settings.local(ECHO) {
            let since_tab = self.line.iter().rev().take_while(|&&byte| byte != b'\t');
            let width: usize = since_tab.map(|&byte| self.settings.echo_width(byte)).sum();
            let start = if self.line.contains(&b'\t') { 0 } else { self.line_column };
            let count = TAB_WIDTH - (start + width) % TAB_WIDTH;
            self.output.extend(std::iter::repeat_n(BACKSPACE, count));
            self.column = self.column.saturating_sub(count);
        }
    }

    fn echo(&mut self, byte: u8) {
        if self.settings.local(ECHO | ECHOCTL) && byte.is_ascii_control() && byte != b'\t' {
            self.output.extend([b'^', byte ^ 0x40]);
            self.column += 2;
        } else {
            self.print_if(ECHO, &[byte]);
        }
    }

    fn print_if(&mut self, local_flags: tcflag_t, bytes: &[u8]) {
        if self.settings.local(local_flags) {
            self.print(bytes);
        }
    }

    fn translate_output(&mut self, mut byte: u8) {
        let settings = self.settings;
        match byte {
            b'\n' => {
                if settings.output(ONLCR) {
                    self.output.push_back(b'\r');
                }
                if settings.output(ONLCR) || settings.output(ONLRET) {
                    self.column = 0;
                }
                self.line_column = self.column;
            }
            b'\r' if settings.output(ONOCR) && self.column == 0 => return,
            b'\r' => {
                if settings.output(OCRNL) {
                    byte = b'\n';
                }
                if byte == b'\r' || settings.output(ONLRET) {
                    self.column = 0;
                    self.line_column = 0;
                }
            }
            b'\t' => {
                let count = TAB_WIDTH - self.column % TAB_WIDTH;
                self.column += count;
                if settings.output(XTABS) {
                    self.output.extend(std::iter::repeat_n(b' ', count));
                    return;
                }
            }
            BACKSPACE => self.column = self.column.saturating_sub(1),
            _ if byte.is_ascii_control() || settings.is_continuation(byte) => {}
            _ => self.column += 1,
        }
        self.output.push_back(byte);
    }
}

impl Termios {
    /// The size of a `struct termios`.
    pub(crate) const SHORT_BYTES: usize = 36;
    const KEYS_OFFSET: usize = 17;

    /// The bytes that a read waits for. A timer between bytes expires at once.
    pub(crate) fn read_bytes_min(self) -> usize {
        if self.local(ICANON) || self.key(VTIME) > 0 { 0 } else { self.key(VMIN).into() }
    }

    /// The time after which a read returns without input.
    pub(crate) fn read_timeout_ns(self) -> Option<u64> {
        (!self.local(ICANON) && self.key(VMIN) == 0).then(|| u64::from(self.key(VTIME)) * 100_000_000)
    }

    fn input(self, flags: tcflag_t) -> bool {
        self.has_all(0, flags)
    }

    fn output(self, flags: tcflag_t) -> bool {
        self.has_all(1, flags)
    }

    fn local(self, flags: tcflag_t) -> bool {
        self.has_all(3, flags)
    }

    pub(crate) fn is_canonical(self) -> bool {
        self.local(ICANON)
    }

    fn has_all(self, field: usize, flags: tcflag_t) -> bool {
        u32::from_ne_bytes(self.0.as_chunks().0[field]) & flags == flags
    }

    fn key(self, index: usize) -> u8 {
        self.0[Self::KEYS_OFFSET + index]
    }

    fn is_key(self, index: usize, byte: u8) -> bool {
        byte != _POSIX_VDISABLE && self.key(index) == byte
    }

    fn is_continuation(self, byte: u8) -> bool {
        self.input(IUTF8) && byte & 0xc0 == 0x80
    }

    fn echo_width(self, byte: u8) -> usize {
        if byte.is_ascii_control() {
            2 * usize::from(self.local(ECHOCTL))
        } else {
            usize::from(!self.is_continuation(byte))
        }
    }
}

impl Default for Termios {
    fn default() -> Self {
        const KEYS: &[u8] = b"\x03\x1c\x7f\x15\x04\0\x01\0\x11\x13\x1a\0\x12\x0f\x17\x16";
        let local = ISIG | ICANON | ECHO | ECHOE | ECHOK | ECHOCTL | ECHOKE | IEXTEN;
        let words = [ICRNL | IXON, OPOST | ONLCR, B38400 | CS8 | CREAD, local, 0, 0, 0, 0, 0, 38_400, 38_400];
        let mut bytes = [0; 44];
        bytes.copy_from_slice(words.map(u32::to_ne_bytes).as_flattened());
        bytes[Self::KEYS_OFFSET..][..KEYS.len()].copy_from_slice(KEYS);
        Self(bytes)
    }
}

const BACKSPACE: u8 = 8;
const TAB_WIDTH: usize = 8;
const LINE_BYTES_MAX: usize = 4095;
const QUEUE_BYTES: usize = 64 << 10;
