package seriatim

import (
	"bufio"
	"encoding/binary"
	"io"
	"math"
	"slices"
	"time"
)

type opcode byte

const (
	opHello               opcode = 1
	opBegin               opcode = 2
	opCommit              opcode = 3
	opAbort               opcode = 4
	opInvalidate          opcode = 5
	opStatus              opcode = 6
	opSettle              opcode = 7
	opSnapshot            opcode = 8
	opTimestamps          opcode = 9
	opState               opcode = 10
	opPing                opcode = 13
	opCheckpoint          opcode = 15
	opRegisterStore       opcode = 20
	opCleanBound          opcode = 22
	opStoreCleaned        opcode = 23
	opRecord              opcode = 28
	opLeaseBatches        opcode = 29
	opBatchApplied        opcode = 30
	opBatchFailed         opcode = 31
	opTransaction         opcode = 36
	opFollow              opcode = 37
	opTables              opcode = 38
	opTransactionExtended opcode = 42
	opFollowExtended      opcode = 43
	opJobTransaction      opcode = 44
	opWorker              opcode = 45
	opReply               opcode = 0x80 // added to the request's
	opError               opcode = 0xff
)

const (
	flagMore       = 1  // of a reply
	flagChained    = 2  // of a begin; at a table server, of a commit and its reply
	flagQueued     = 4  // of a begin
	flagRegistered = 16 // of a begin
	flagPriority   = 32 // of a queued begin
	flagReads      = 64 // of a begin with priority

	headerBytes   = 16
	bodyBytesMax  = 16 << 20
	replyBytesMax = 1 << 30 // of all frames of one reply
	bufferBytes   = 64 << 10
)

var le = binary.LittleEndian

func appendU64(b []byte, n uint64) []byte    { return le.AppendUint64(b, n) }
func appendVarint(b []byte, n uint64) []byte { return binary.AppendUvarint(b, n) }

func appendText[T string | []byte](b []byte, s T) []byte {
	return append(appendVarint(b, uint64(len(s))), s...)
}

// milliseconds rounds up, because 0 can mean no limit.
func milliseconds(d time.Duration) uint64 { return (uint64(max(d, 0)) + 999_999) / 1_000_000 }

// bit returns value if set is true, and otherwise 0.
func bit(set bool, value byte) byte {
	if set {
		return value
	}
	return 0
}

func appendFrame(b []byte, op opcode, flags byte, id uint64, body []byte) []byte {
	b = append(le.AppendUint32(b, uint32(len(body))), byte(op), flags, 0, 0)
	return append(appendU64(b, id), body...)
}

// A frame is a whole reply. Its body is valid until the next is read.
type frame struct {
	op       opcode
	id       uint64
	body     []byte
	hasSpare bool // the flag CHAINED
}

type frameReader struct {
	in     *bufio.Reader
	header [headerBytes]byte
	body   []byte
}

func newFrameReader(in io.Reader) *frameReader {
	return &frameReader{in: bufio.NewReaderSize(in, bufferBytes)}
}

// replyFlags returns the flags that a frame with this op may have.
func replyFlags(op opcode) byte {
	switch op - opReply {
	case opTransaction, opTransactionExtended, opJobTransaction:
		return flagMore | flagChained
	}
	return flagMore
}

// next reads one reply, and joins its frames.
func (r *frameReader) next() (frame, error) {
	if cap(r.body) > 4*bufferBytes {
		r.body = nil
	}
	r.body = r.body[:0]
	var reply frame
	for first, more := true, true; more; first = false {
		if _, err := io.ReadFull(r.in, r.header[:]); err != nil {
			return frame{}, err
		}
		size, op, flags, id := le.Uint32(r.header[:]), opcode(r.header[4]), r.header[5], le.Uint64(r.header[8:])
		switch {
		case string(r.header[:5]) == "HTTP/":
			const remedy = "use the port for clients, by default 7650 for tables and 7600 for a sequencer"
			return frame{}, errorf(ErrProtocol, "the server speaks HTTP, as an admin port does: %s", remedy)
		case op < opReply || flags&^replyFlags(op) != 0 || le.Uint16(r.header[6:]) != 0:
			return frame{}, errorf(ErrProtocol, "invalid frame header: check that the address is that of a Seriatim server")
		case size > bodyBytesMax || len(r.body)+int(size) > replyBytesMax:
			return frame{}, errorf(ErrProtocol, "a frame of %d bytes makes the reply too long", size)
		case !first && (op != reply.op || id != reply.id):
			return frame{}, errorf(ErrProtocol, "another reply interrupts a split one")
		}
		reply.op, reply.id, more = op, id, flags&flagMore != 0
		reply.hasSpare = reply.hasSpare || flags&flagChained != 0
		if first && !more && int(size) <= r.in.Buffered() { // The usual reply is whole in the buffer, and needs no copy.
			reply.body, _ = r.in.Peek(int(size))
			_, err := r.in.Discard(int(size))
			return reply, err
		}
		if err := r.readBody(int(size)); err != nil {
			return frame{}, err
		}
	}
	reply.body = r.body
	return reply, nil
}

// readBody grows the buffer with the bytes that arrive, not with the size that the header claims.
func (r *frameReader) readBody(size int) error {
	for size > 0 {
		start, step := len(r.body), min(size, bufferBytes)
		r.body = slices.Grow(r.body, step)[:start+step]
		if _, err := io.ReadFull(r.in, r.body[start:]); err != nil {
			return err
		}
		size -= step
	}
	return nil
}

// A decoder reads a body. After its first error it returns only zeros, so callers check once, at the end.
type decoder struct {
	rest []byte
	err  error
}

func (d *decoder) fail(format string, args ...any) {
	if d.err == nil {
		d.rest, d.err = nil, errorf(ErrProtocol, format, args...)
	}
}

// end returns the first error, and refuses trailing bytes.
func (d *decoder) end() error {
	if len(d.rest) > 0 {
		d.fail("%d bytes follow its end", len(d.rest))
	}
	return d.err
}

// endWith returns err, unless the body that it came from is malformed.
func (d *decoder) endWith(err error) error {
	if d.end() != nil {
		return d.err
	}
	return err
}

func (d *decoder) take(n uint64) []byte {
	if n > uint64(len(d.rest)) {
		d.fail("it ends too early")
		return nil
	}
	taken := d.rest[:n:n]
	d.rest = d.rest[n:]
	return taken
}

func (d *decoder) number(bytes uint64) uint64 {
	var padded [8]byte
	copy(padded[:], d.take(bytes))
	return le.Uint64(padded[:])
}

func (d *decoder) u8() byte      { return byte(d.number(1)) }
func (d *decoder) u16() uint16   { return uint16(d.number(2)) }
func (d *decoder) u32() uint32   { return uint32(d.number(4)) }
func (d *decoder) u64() uint64   { return d.number(8) }
func (d *decoder) bytes() []byte { return d.take(d.varint()) }
func (d *decoder) text() string  { return string(d.bytes()) }

// optionalBytes returns nil for an absent value, and never for an empty one.
func (d *decoder) optionalBytes() []byte {
	if d.flag() {
		return d.bytes()
	}
	return nil
}

func (d *decoder) counter() int64 { return int64(d.u64()) }

// countUpTo reads the number of items in a result, which cannot be more than were asked for.
func (d *decoder) countUpTo(asked int) int {
	count := d.varint()
	if count > uint64(asked) {
		d.fail("it has %d items instead of at most %d", count, asked)
		return 0
	}
	return int(count)
}

// duration reads milliseconds, and saturates.
func (d *decoder) duration() time.Duration {
	return time.Duration(min(d.varint(), math.MaxInt64/1_000_000)) * time.Millisecond
}

func (d *decoder) flag() bool {
	value := d.u8()
	if value > 1 {
		d.fail("a flag is %d", value)
	}
	return value == 1
}

func (d *decoder) varint() uint64 {
	value, size := binary.Uvarint(d.rest)
	if size <= 0 {
		d.fail("invalid varint")
		return 0
	}
	d.rest = d.rest[size:]
	return value
}

// zigzag returns a signed difference modulo 2^64.
func (d *decoder) zigzag() uint64 { return unzigzag(d.varint()) }

func unzigzag(n uint64) uint64 { return n>>1 ^ -(n & 1) }
