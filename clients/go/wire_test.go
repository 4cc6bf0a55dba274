package seriatim

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"os"
	"regexp"
	"strconv"
	"strings"
	"testing"
)

const examplePointer = 0x18d75b8423f30001

func protocolPage() string { return string(must(os.ReadFile(root + "/formats/wire/PROTOCOL.md"))) }

// exampleFrame returns a frame of the protocol's examples.
func exampleFrame(name string) []byte {
	line := regexp.MustCompile(`(?m)^` + name + `: ([0-9a-f ]+)$`).FindStringSubmatch(protocolPage())
	return must(hex.DecodeString(strings.ReplaceAll(line[1], " ", "")))
}

func exampleReply(name string) *decoder {
	return &decoder{rest: must(newFrameReader(bytes.NewReader(exampleFrame(name))).next()).body}
}

// exampleNumber returns the hexadecimal number that follows these words in the protocol.
func exampleNumber(words string) uint64 {
	return must(strconv.ParseUint(regexp.MustCompile(words + "\\s+`([0-9a-f]{16})`").FindStringSubmatch(protocolPage())[1], 16, 64))
}

func TestRequestsMatchTheProtocol(t *testing.T) {
	var changes changeSet
	changes.declare("a", useWrite)
	changes.declare("", useWrite)
	for name, got := range map[string][]byte{
		"hello":                         appendFrame(nil, opHello, 0, 1, helloBody(0x0123456789abcdef, nil, "bank", "")),
		"begin":                         appendFrame(nil, opBegin, 0, 2, appendBegin(nil, &beginOptions{}, 1, &view{boot: 77, number: 41})),
		"commit of a and the empty key": appendFrame(nil, opCommit, 0, 3, changes.commitItem(examplePointer, 0)),
	} {
		equal(t, got, exampleFrame(name))
	}
}

func TestCallsMatchTheProtocol(t *testing.T) {
	f, client := fakeAndClient(t)
	exchange := func(request, reply string, call func() error) error {
		result, want := inBackground(call), exampleFrame(request)
		got := f.next(opcode(want[4]))
		equal(t, got.body, want[headerBytes:])
		got.reply(exampleReply(reply).rest...)
		return <-result
	}
	var (
		status Status
		isNew  bool
		bound  CleanBound
	)
	check(t, exchange("abort", "abort reply, aborted", func() (err error) {
		status, err = client.AbortAfterRollback(ctx, examplePointer)
		return
	}))
	check(t, exchange("register store", "register store reply, new", func() (err error) {
		isNew, err = client.RegisterStore(ctx, "purses")
		return
	}))
	check(t, exchange("clean bound", "clean bound reply", func() (err error) { bound, err = client.CleanBound(ctx); return }))
	equal(t, []any{status.State, isNew, bound}, []any{StateAborted, true, CleanBound{examplePointer, examplePointer - 1}})
	cleaned := func() error { return client.StoreCleaned(ctx, "purses", examplePointer) }
	is(t, exchange("store cleaned", "store cleaned reply, refused", cleaned), ErrStoreRefused)
}

func TestRepliesMatchTheProtocol(t *testing.T) {
	server := must(decodeWelcome(exampleReply("hello reply").rest))
	equal(t, server, welcome{SequencerID{0xcd, 0xab}, 77, 16 << 20, 1024, 60e9, 0})

	base := &view{boot: 77, number: 41, readPointer: examplePointer - 1}
	var s session
	pointer, v, err := s.readBegin(exampleReply("begin reply, unchanged"), 1, knowledge{base: base})
	equal(t, []any{pointer, v == base, err}, []any{uint64(examplePointer), true, nil})
	_, v, err = s.readBegin(exampleReply("begin reply, difference"), 1, knowledge{base: base})
	check(t, err)
	equal(t, []uint64{v.number, v.csn, v.readPointer}, []uint64{42, 1, base.readPointer})
	equal(t, v.inProgress, pointerSet{v.inProgress.root, mix(base.readPointer - 4*256 + 0xa1)})

	equal(t, exampleOutcome(exampleReply("commit reply, committed").rest), commitOutcome{csn: 1234568})
	equal[error](t, exampleOutcome(exampleReply("commit reply, conflict").rest).err, &ConflictError{ChangeID: ChangeID("a"), CSN: 9})
	equal(t, must(decodeServerError(exampleReply("error").rest)), &ServerError{Code: 2, Asked: 14, Message: "op 14 is not known"})
}

func TestHashesMatchTheProtocol(t *testing.T) {
	equal(t, ChangeID("a"), exampleNumber("single byte `a` is"))
	equal(t, ChangeID(""), exampleNumber("empty input is"))
	equal(t, addsID(ChangeID("a")), exampleNumber("for the key `a` it is"))
	v := view{readPointer: 1000, csn: 7, inProgress: setOf(998), invalid: setOf(5), unaccounted: []interval{{10, 20}}}
	equal(t, v.digest(), exampleNumber("has the digest"))
}

func TestHashesMatchTheReference(t *testing.T) {
	pattern := make([]byte, 1<<15)
	for i := range pattern {
		pattern[i] = byte(131*i + 7*(i>>8) + 17)
	}
	text := string(must(os.ReadFile(root + "/clients/python/tests/xxh3.txt")))
	lines := regexp.MustCompile(`(?m)^(\d+) (\w+)$`).FindAllStringSubmatch(text, -1)
	equal(t, len(lines) > 70, true)
	for _, line := range lines {
		equal(t, fmt.Sprintf("%s %016x", line[1], ChangeID(string(pattern[:must(strconv.Atoi(line[1]))]))), line[0])
	}
}

func TestKeysAreDeclaredOnce(t *testing.T) {
	var changes changeSet
	for i := range 300 {
		changes.declare(strconv.Itoa(i%100), useWrite)
	}
	equal(t, len(changes.commitItem(1, 0)), 10+100*8)
}

func TestOnlyAddsThatReadContend(t *testing.T) {
	var changes changeSet
	changes.declare("n", useAdd)
	equal(t, changes.contendsFor(ChangeID("n")) || changes.contendsFor(addsID(ChangeID("n"))), false)
	changes.declare("n", useRead)
	equal(t, changes.contendsFor(addsID(ChangeID("n"))), true)
}

func TestMalformedFrames(t *testing.T) {
	more := appendFrame(nil, opPing+opReply, flagMore, 1, []byte("a"))
	for name, stream := range map[string][]byte{
		"a request":       appendFrame(nil, opPing, 0, 1, nil),
		"an unknown flag": appendFrame(nil, opPing+opReply, 2, 1, nil),
		"too long":        append([]byte{1, 0, 0, 1}, more[4:]...),
		"interleaved":     appendFrame(more, opPing+opReply, 0, 2, nil),
		"HTTP":            []byte("HTTP/1.1 400 Bad Request\r\n"),
	} {
		t.Run(name, func(t *testing.T) { is(t, errOf(newFrameReader(bytes.NewReader(stream)).next()), ErrProtocol) })
	}
}

func TestAClaimedLengthAllocatesLittle(t *testing.T) {
	frames := newFrameReader(bytes.NewReader(append([]byte{0, 0, 0, 1}, exampleFrame("error")[4:]...)))
	is(t, errOf(frames.next()), io.ErrUnexpectedEOF)
	equal(t, cap(frames.body) <= bufferBytes, true)
}

// exampleOutcome reads the reply to a commit of the examples' transaction.
func exampleOutcome(reply []byte) commitOutcome {
	commit := &request{body: appendU64(nil, examplePointer), seats: []seat{{itemEnd: 8}}, count: 1}
	return (&decoder{rest: reply}).commitOutcomes(commit).at(0)
}

func TestTruncatedRepliesAreMalformed(t *testing.T) {
	for name, read := range map[string]func([]byte) error{
		"hello reply":            func(b []byte) error { return errOf(decodeWelcome(b)) },
		"error":                  func(b []byte) error { return errOf(decodeServerError(b)) },
		"commit reply, conflict": func(b []byte) error { return exampleOutcome(b).err },
		"begin reply, difference": func(b []byte) error {
			_, _, err := new(session).readBegin(&decoder{rest: b}, 1, knowledge{base: &view{number: 41, readPointer: 1 << 40}})
			return err
		},
	} {
		for body, n := exampleReply(name).rest, 0; n < len(body); n++ {
			is(t, read(body[:n]), ErrProtocol)
		}
	}
}

func FuzzReplies(f *testing.F) {
	for _, name := range []string{"begin reply, difference", "commit reply, conflict", "store cleaned reply, refused"} {
		body := exampleReply(name).rest
		for i := range body {
			damaged := bytes.Clone(body)
			damaged[i] ^= 0xff
			f.Add(damaged)
		}
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		_, _, begin := new(session).readBegin(&decoder{rest: body}, 1, knowledge{base: &view{number: 41}})
		batch := decoder{rest: body}
		batch.batch(Batch{}.Deadline)
		feed := decoder{rest: body}
		feed.commits(len(body)%2 == 0)
		tables := new(call).tableResult(&decoder{rest: body}, 1)
		for _, err := range []error{begin, feed.err, tables, batch.err, exampleOutcome(body).err, (&decoder{rest: body}).storeResult()} {
			var typed verdict
			if err != nil && err != errMismatch && !isTransient(err) && !errors.As(err, &typed) {
				t.Fatalf("untyped error %v", err)
			}
		}
	})
}
