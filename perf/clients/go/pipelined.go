package main

// This file keeps many transfers in flight on one connection to a table server, to show what the server alone can do. With a
// goroutine for each transfer, the client would take as much CPU time as the server. So one loop speaks the protocol of
// formats/wire/TABLES.md itself.

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"slices"
	"time"
)

const (
	headerBytes             = 16
	opHello, opTransaction  = 1, 36
	opReply                 = 0x80 // is added to the op of the request
	actionGet, actionCommit = 1, 4
	writePut                = 0
	failureAgain, flagRetry = 1, 1
	// replyWait is how long after the end of a load its last reply may arrive.
	replyWait = time.Minute
)

// A slot has one transfer at a time. Its requests carry its index plus one as their ID.
type slot struct {
	payer, payee string
	run          uint64 // is shared by all attempts of the transfer
	began        time.Time
	isCommitting bool
}

type pipeline struct {
	conn    net.Conn
	replies *bufio.Reader
	unsent  []byte
	body    []byte // of the last reply
	table   table
	slots   []slot
	runs    uint64
}

// benchPipelined gets the arguments after SECS as more.
func benchPipelined(address string, depth int, warmUp, length time.Duration, more []string) error {
	if len(more) != 4 || more[0] != "transfer" {
		return errors.New(usage)
	}
	t, err := parseTable(more[1:])
	if err != nil {
		return err
	}
	conn, err := net.Dial("tcp", address)
	if err != nil {
		return err
	}
	defer conn.Close()
	if err := conn.SetDeadline(time.Now().Add(warmUp + length + replyWait)); err != nil {
		return err
	}
	p := pipeline{conn: conn, replies: bufio.NewReaderSize(conn, 1<<20), table: t, slots: make([]slot, depth)}
	if err := p.hello(); err != nil {
		return err
	}
	measured := newWindow(warmUp, length)
	done, err := p.load(measured)
	if err != nil {
		return err
	}
	return report(measured, done)
}

func (p *pipeline) hello() error {
	start := p.startFrame(opHello, 1)
	p.unsent = append(p.unsent, "SRTM\x01\x00\x01\x00"...) // the magic, and the versions from 1 to 1
	p.unsent = binary.LittleEndian.AppendUint64(p.unsent, rand.Uint64())
	p.unsent = append(p.unsent, 0, 0, 0) // no flags, label or token
	p.endFrame(start)
	_, err := p.receive(opHello)
	return err
}

func (p *pipeline) load(measured window) (done tally, err error) {
	for i := range p.slots {
		p.startTransfer(uint64(i+1), measured.began)
	}
	for inFlight := len(p.slots); inFlight > 0; {
		id, err := p.receive(opTransaction)
		if err != nil {
			return done, err
		}
		if id < 1 || id > uint64(len(p.slots)) || len(p.body) < 3 {
			return done, fmt.Errorf("a reply is malformed: ID %d, body %q", id, p.body)
		}
		kind, flags, s := p.body[0], p.body[1], &p.slots[id-1]
		switch {
		case kind == failureAgain && !s.isCommitting:
			// A saturated server refuses begins, as on a busy machine. The transfer's time includes its repetitions.
			p.sendGet(id)
		case kind == failureAgain || kind != 0 && flags&flagRetry == 0:
			return done, fmt.Errorf("a transfer has failed: %q", p.body)
		case kind != 0:
			p.sendGet(id)
		case !s.isCommitting:
			if err := p.sendCommit(id, p.body[1:]); err != nil {
				return done, err
			}
		default:
			now := time.Now()
			done.add(measured, s.began, now)
			if now.After(measured.end) {
				inFlight--
			} else {
				p.startTransfer(id, now)
			}
		}
	}
	return done, nil
}

func (p *pipeline) startTransfer(id uint64, now time.Time) {
	p.runs++
	payer, payee := p.table.twoKeys()
	p.slots[id-1] = slot{payer: payer, payee: payee, run: p.runs, began: now}
	p.sendGet(id)
}

// sendGet begins an attempt.
func (p *pipeline) sendGet(id uint64) {
	s := &p.slots[id-1]
	s.isCommitting = false
	start := p.startFrame(opTransaction, id)
	b := binary.LittleEndian.AppendUint64(p.unsent, 0) // no pointer, so a begin follows
	b = append(b, 0, 0)                                // no flags, and the default timeout
	b = binary.AppendUvarint(b, s.run)
	b = append(b, 1, 0) // the site, and no label
	b = appendText(append(b, actionGet), p.table.name)
	p.unsent = appendText(appendText(append(b, 2), s.payer), s.payee)
	p.endFrame(start)
}

// sendCommit gets the result of the Get: the pointer, and two values.
func (p *pipeline) sendCommit(id uint64, result []byte) error {
	const pointerBytes = 8
	from, rest := cutValue(result[min(pointerBytes, len(result)):])
	to, _ := cutValue(rest)
	has, gets, err := moveOne(from, to)
	if err != nil {
		return fmt.Errorf("the result %q lacks two balances: %w", result, err)
	}
	s := &p.slots[id-1]
	s.isCommitting = true
	start := p.startFrame(opTransaction, id)
	p.unsent = append(append(p.unsent, result[:pointerBytes]...), actionCommit)
	p.appendPut(s.payer, has)
	p.appendPut(s.payee, gets)
	p.endFrame(start)
	return nil
}

func (p *pipeline) appendPut(key, value string) {
	p.unsent = appendText(appendText(appendText(append(p.unsent, writePut), p.table.name), key), value)
}

// startFrame returns the place of the frame, for endFrame.
func (p *pipeline) startFrame(op byte, id uint64) int {
	start := len(p.unsent)
	p.unsent = binary.LittleEndian.AppendUint64(append(p.unsent, 0, 0, 0, 0, op, 0, 0, 0), id)
	return start
}

func (p *pipeline) endFrame(start int) {
	binary.LittleEndian.PutUint32(p.unsent[start:], uint32(len(p.unsent)-start-headerBytes))
}

// receive reads the next reply into p.body. The requests are sent only once no reply is waiting, so that many share one write.
func (p *pipeline) receive(op byte) (id uint64, err error) {
	if p.replies.Buffered() == 0 && len(p.unsent) > 0 {
		if _, err := p.conn.Write(p.unsent); err != nil {
			return 0, err
		}
		p.unsent = p.unsent[:0]
	}
	var header [headerBytes]byte
	if _, err := io.ReadFull(p.replies, header[:]); err != nil {
		return 0, err
	}
	length := int(binary.LittleEndian.Uint32(header[:]))
	p.body = slices.Grow(p.body[:0], length)[:length]
	if _, err := io.ReadFull(p.replies, p.body); err != nil {
		return 0, err
	}
	if header[4] != op+opReply {
		return 0, fmt.Errorf("the server has refused a request: %q", p.body)
	}
	return binary.LittleEndian.Uint64(header[8:]), nil
}

func appendText(b []byte, text string) []byte {
	return append(binary.AppendUvarint(b, uint64(len(text))), text...)
}

// cutValue reads an optional value. An absent or malformed value is empty.
func cutValue(b []byte) (value string, rest []byte) {
	if len(b) == 0 || b[0] != 1 {
		return "", nil
	}
	length, size := binary.Uvarint(b[1:])
	if size <= 0 || length > uint64(len(b)-1-size) {
		return "", nil
	}
	b = b[1+size:]
	return string(b[:length]), b[length:]
}
