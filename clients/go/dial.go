package seriatim

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"time"
)

var errTokenInPlainText error = errorf(ErrUntrusted, "the token would cross the network in plain text: "+
	"use TLS with WithCAFile or WithTLS, or pass WithTrustNetwork if nobody else can read that network")

// A silence is the error of a server that did not answer in time.
type silence string

func (s silence) Error() string { return string(s) }

func noReplyIn(limit time.Duration) error { return silence(fmt.Sprint("no reply in ", limit)) }

// open connects and exchanges the hello.
func (c *Client) open(t turn, expected *SequencerID) (*conn, error) {
	ctx, cancel := context.WithTimeout(c.life, t.limit)
	defer cancel()
	network := "tcp"
	if t.target.isUnix() {
		network = "unix"
	} else if s := &c.settings; s.token() != "" && s.tls == nil && !s.trustsNetwork && !isLoopback(t.socket) {
		return nil, errTokenInPlainText
	}
	socket, err := new(net.Dialer).DialContext(ctx, network, t.socket)
	if failed, ok := errors.AsType[net.Error](err); ok && failed.Timeout() {
		return nil, noReplyIn(t.limit)
	} else if err != nil {
		return nil, c.dialError(err)
	}
	stream := socket
	if config := c.settings.tls; config != nil && network == "tcp" {
		if config = config.Clone(); config.ServerName == "" {
			config.ServerName = strings.TrimSuffix(t.target.host, ".")
		}
		stream = tls.Client(socket, config)
	}
	opened, result := newConn(c, t.target.text, socket, stream), make(chan error, 1)
	// The handshake runs the callbacks of the user's tls.Config. One that blocks must hold up neither the next turn nor Close.
	go func() {
		var err error
		opened.server, err = c.hello(stream, opened.frames, expected)
		result <- err
	}()
	select {
	case err = <-result:
		if err == nil {
			return opened, nil
		}
		socket.Close()
		return nil, c.dialError(err)
	case <-ctx.Done():
		socket.Close()
		select {
		case <-result:
		case <-time.After(closeWait):
		}
		return nil, noReplyIn(t.limit)
	}
}

func (c *Client) hello(stream io.Writer, frames *frameReader, expected *SequencerID) (welcome, error) {
	body := helloBody(c.id, expected, c.settings.label, c.settings.token())
	if c.tables {
		body = append(body, wishTokenNames)
	} else if c.settings.silenceTimeout <= lastingSilenceMax-c.settings.replyTimeout {
		body = append(body, wishLastingSession)
	}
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
	switch tables := server.features&featureTables != 0; {
	case err != nil:
	case tables && !c.tables:
		err = errorf(ErrWrongStore, "it is a table server: call OpenTables, or Connect to a sequencer, by default on port 7600")
	case !tables && c.tables:
		err = errorf(ErrWrongStore, "it is a sequencer: call Connect, or OpenTables with a table server (`seriatim tables serve`), by default on port 7650")
	case !tables && server.features&sequencerFeatures != sequencerFeatures:
		err = &ServerError{Code: codeBadVersion, closes: true, Message: "the server is too old for this client: upgrade the server"}
	case expected != nil && server.sequencer != *expected:
		err = errorf(ErrWrongStore, "it has the ID %v instead of %v: check the address", server.sequencer, *expected)
	}
	return server, err
}

// dialError adds advice to the error of a turn.
func (c *Client) dialError(err error) error {
	var untrusted *tls.CertificateVerificationError
	switch {
	case errors.As(err, &untrusted):
		return errorf(ErrUntrusted, "%v (check the host name, or pass its CA with WithCAFile)", untrusted.Err).causedBy(err)
	case nothingListens(err) && c.tables:
		return fmt.Errorf("%w (check the address, or start a server with `seriatim tables serve`)", err)
	case nothingListens(err):
		return fmt.Errorf("%w (check the address, or start a server with `seriatim serve`)", err)
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return errors.New("the server closed the connection (check that both sides use TLS, or neither)")
	}
	return err
}

// isRefusal reports whether a candidate would answer another hello with the same error.
func isRefusal(err error) bool {
	switch err := err.(type) {
	case *ServerError:
		return !err.retryable()
	case *failure:
		return err.kind == ErrUntrusted || err.kind == ErrWrongStore || err.kind == ErrProtocol
	}
	return false
}

func nothingListens(err error) bool {
	if name, ok := errors.AsType[*net.DNSError](err); ok {
		return name.IsNotFound
	}
	failed, ok := errors.AsType[*net.OpError](err)
	return ok && failed.Op == "dial" && !failed.Timeout()
}
