package seriatim

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"time"
)

// dialGap follows a failed attempt to connect. Each call pauses too, but among many calls one is always ready.
const dialGap = 10 * time.Millisecond

// A dial is one attempt to connect. It belongs to the client, so a caller that gives up does not end it for the others.
type dial struct {
	done chan struct{}
	conn *conn
	err  error
}

// connecting returns a working connection, or else the attempt to wait for.
func (c *Client) connecting() (*conn, *dial, error) {
	if current := c.conn.Load(); current != nil && !current.broken.Load() {
		return current, nil, nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.closed {
		return nil, nil, errClientClosed
	}
	if current := c.conn.Load(); current != nil && !current.broken.Load() {
		return current, nil, nil
	}
	if c.dial == nil {
		attempt := &dial{done: make(chan struct{})}
		c.dial = attempt
		c.spawn(func() { c.runDial(attempt) })
	}
	return nil, c.dial, nil
}

func (c *Client) spawn(f func()) {
	c.goroutines.Add(1)
	go func() {
		defer c.goroutines.Done()
		f()
	}()
}

func (c *Client) runDial(attempt *dial) {
	defer close(attempt.done)
	if time.Now().Before(c.nextDial) {
		wait(c.life, nil, c.nextDial)
	}
	address, hasOthers := c.route.current()
	opened, frames, err := c.open(address, hasOthers)
	c.route.setMissing(address, nothingListens(err))
	if err == nil {
		c.route.answered()
	} else {
		attempt.err, c.nextDial = c.dialError(address, err), time.Now().Add(dialGap)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.dial = nil
	switch {
	case c.closed:
		attempt.err = errClientClosed
		if err == nil {
			opened.socket.Close()
		}
	case err == nil:
		opened.queue, c.cleanups = c.cleanups, nil
		attempt.conn = opened
		c.conn.Store(opened)
		c.features.Store(opened.server.features)
		c.boot.Store(opened.server.boot)
		c.spawn(opened.writeRequests)
		c.spawn(func() { opened.readReplies(frames) })
	}
}

// open connects and exchanges the hello.
func (c *Client) open(address string, hasOthers bool) (*conn, *frameReader, error) {
	limit := c.settings.replyTimeout
	if hasOthers {
		limit = min(limit, c.settings.silenceTimeout)
	}
	ctx, cancel := context.WithTimeout(c.life, limit)
	defer cancel()
	network := "tcp"
	if isSocketPath(address) {
		network = "unix"
	}
	socket, err := new(net.Dialer).DialContext(ctx, network, address)
	if err != nil {
		return nil, nil, err
	}
	opened := &conn{client: c, address: address, socket: socket, stream: socket, hasOthers: hasOthers, opened: time.Now()}
	if config := c.settings.tls; config != nil && network == "tcp" {
		if config = config.Clone(); config.ServerName == "" {
			config.ServerName, _, _ = net.SplitHostPort(address)
		}
		opened.stream = tls.Client(socket, config)
	}
	frames := newFrameReader(opened)
	stop := context.AfterFunc(ctx, func() { socket.Close() })
	opened.server, err = c.hello(opened.stream, frames)
	if !stop() {
		err = fmt.Errorf("no reply in %v", limit)
	}
	if err != nil {
		socket.Close()
		return nil, nil, err
	}
	// Another sequencer would lack this one's decisions.
	sequencer := opened.server.sequencer
	c.expected = &sequencer
	opened.work.L, opened.pending, opened.lastID = &opened.mu, map[uint64]*request{}, 1
	opened.watchdog = time.AfterFunc(time.Hour, opened.watch)
	opened.watchdog.Stop()
	return opened, frames, nil
}

func (c *Client) hello(stream io.Writer, frames *frameReader) (welcome, error) {
	body := helloBody(c.id, c.expected, c.settings.label, c.settings.token())
	if _, err := stream.Write(appendFrame(nil, opHello, 0, 1, body)); err != nil {
		return welcome{}, err
	}
	reply, err := frames.next()
	switch {
	case err != nil:
		return welcome{}, err
	case reply.op == opError:
		refusal, err := decodeServerError(reply.body)
		if err != nil {
			return welcome{}, err
		}
		return welcome{}, refusal
	case reply.op != opHello+opReply || reply.id != 1:
		return welcome{}, errorf(ErrProtocol, "op %#x answers the hello", reply.op)
	}
	server, err := decodeWelcome(reply.body)
	if err == nil && c.expected != nil && server.sequencer != *c.expected {
		err = errorf(ErrWrongStore, "it has the ID %v instead of %v: check the address", server.sequencer, *c.expected)
	}
	return server, err
}

// dialError returns a setback if another attempt may help. The next attempt goes to the next server in any case.
func (c *Client) dialError(address string, err error) error {
	c.route.leave(err)
	var untrusted *tls.CertificateVerificationError
	var refusal *ServerError
	advice := ""
	switch {
	case errors.As(err, &untrusted):
		return errorf(ErrUntrusted, "%s: %v; check the host name, or pass its CA with WithCAFile", address, untrusted.Err).causedBy(err)
	case errors.As(err, &refusal) && !refusal.transient(), errors.Is(err, ErrProtocol), errors.Is(err, ErrWrongStore):
		return err
	case nothingListens(err):
		advice = " (check the address, or start a server with `seriatim serve`)"
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		err = errors.New("the server closed the connection (check that both sides use TLS, or neither)")
	}
	return &setback{fmt.Errorf("cannot connect to %s: %s%s", address, describe(err), advice)}
}

func nothingListens(err error) bool {
	var failed *net.OpError
	var name *net.DNSError
	if errors.As(err, &name) {
		return name.IsNotFound
	}
	return errors.As(err, &failed) && failed.Op == "dial" && !failed.Timeout()
}
