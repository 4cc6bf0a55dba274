package seriatim

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"
)

func TestAddresses(t *testing.T) {
	t.Setenv("HOME", "/home/a")
	sockets := map[string]string{
		"my_db.example.:7600": "", "[::1]:7600": "[::1]:7600", " 10.0.0.1:1, b:2,": "10.0.0.1:1",
		"./s.sock": "./s.sock", "unix:s": "s", "~/s": "/home/a/s", "unix:~/s": "/home/a/s",
	}
	for good, socket := range sockets {
		equal(t, must(parseAddresses(good))[0].socket, socket)
	}
	for _, bad := range []string{
		"", ",", "localhost", ":7600", "a:65536", "a:http", "tcp://u:secret@a:1", "u:secret@a:1", "a:1,b", "unix:", "::1:1",
	} {
		err := errOf(parseAddresses(bad))
		is(t, err, ErrInvalidArgument)
		equal(t, strings.Contains(err.Error(), "secret"), false)
	}
}

// A walk plays the keeper's part, without sockets.
type walk struct {
	*route
	t *testing.T
}

func newWalk(t *testing.T, addresses string) walk {
	s := must(newSettings(nil))
	w := walk{newRoute(must(parseAddresses(addresses)), &s), t}
	w.beginRound()
	return w
}

func (w walk) next(socket string) turn {
	w.t.Helper()
	next, ok := w.beginTurn()
	equal(w.t, ok, true)
	equal(w.t, next.socket, socket)
	return next
}

func (w walk) roundIsOver() {
	w.t.Helper()
	_, ok := w.beginTurn()
	equal(w.t, ok, false)
}

func (w walk) answer(ips ...string) {
	var answer []net.IPAddr
	for _, ip := range ips {
		answer = append(answer, net.IPAddr{IP: net.ParseIP(ip)})
	}
	w.endLookup(w.beginLookups()[0], answer, nil)
}

const one, two, three = "127.0.0.1:1", "127.0.0.2:1", "127.0.0.3:1"

func redirectTo(leader string) error { return &ServerError{Code: codeNotLeader, Message: leader} }

func TestMembersThatNameEachOtherStarveNobody(t *testing.T) {
	w := newWalk(t, one+","+two+","+three)
	equal(t, w.endTurn(w.next(one), redirectTo(two), false), false)
	equal(t, w.endTurn(w.next(two), redirectTo(one), false), true)
	w.endTurn(w.next(three), redirectTo("/a/socket"), false)
	w.roundIsOver()
}

func TestRedirectsAreFollowedAndOldOnesForgotten(t *testing.T) {
	w := newWalk(t, one+","+two)
	at := one
	for port := 2; port < 20; port++ {
		leader := fmt.Sprint("127.0.0.9:", port)
		w.endTurn(w.next(at), redirectTo(leader), false)
		at = leader
	}
	equal(t, len(w.targets), 2+learnedMax)
	w.endTurn(w.next(at), redirectTo("leader:1"), false)
	w.answer("127.0.0.3")
	w.next(three)
	w.next(two)
}

func TestACutServerIsTriedFirstAndASilentOneLast(t *testing.T) {
	w := newWalk(t, one+","+two)
	w.endTurn(w.next(one), io.EOF, false)
	w.endTurn(w.next(two), io.EOF, true)
	w.beginRound()
	w.endTurn(w.next(two), silence("frozen"), true)
	w.beginRound()
	w.next(one)
	w.roundIsOver()
}

func TestTheLimitOfATurnDoublesUpToTheReplyTimeout(t *testing.T) {
	w := newWalk(t, one+","+two)
	for _, seconds := range []time.Duration{1, 2, 4, 5, 5} {
		for _, socket := range []string{one, two} {
			next := w.next(socket)
			equal(t, next.limit, seconds*time.Second)
			w.endTurn(next, silence("frozen"), false)
		}
		w.beginRound()
	}
	equal(t, newWalk(t, one).next(one).limit, 5*time.Second)
}

func TestARefusalIsFinalOnlyIfAllRefuse(t *testing.T) {
	refusal, missing := &ServerError{Code: codeUnauthorized}, &net.OpError{Op: "dial", Err: errors.New("refused")}
	for other, final := range map[string]bool{"::1": true, "127.0.0.2": false} {
		w := newWalk(t, "db:1")
		w.answer("127.0.0.1", other)
		w.endTurn(w.next(one), refusal, false)
		check(t, w.verdict(true))
		w.endTurn(w.next(net.JoinHostPort(other, "1")), missing, false)
		equal(t, w.verdict(false) != nil, final)
		equal(t, w.verdict(true).(*ServerError).Code, codeUnauthorized)
	}
}

func TestALookupOutlivesItsCallerButNotItsClient(t *testing.T) {
	f := newFake(t)
	_, port, _ := net.SplitHostPort(f.address)
	var started, running atomic.Int64
	client := connect(t, "hangs:1,db:"+port, func(s *settings) error {
		s.lookUp = func(ctx context.Context, host string) ([]net.IPAddr, error) {
			if host == "hangs" {
				started.Add(1)
				running.Add(1)
				defer running.Add(-1)
				<-ctx.Done()
			}
			return []net.IPAddr{{IP: net.IPv4(127, 0, 0, 1)}}, ctx.Err()
		}
		return nil
	})
	for range 3 {
		client.conn.Load().fail(io.EOF)
		check(t, client.Ping(ctx))
	}
	eventually(t, "the lookup", func() bool { return running.Load() > 0 })
	check(t, client.Close())
	equal(t, []int64{started.Load(), running.Load()}, []int64{1, 0})
}

func TestOnlyOpenTransactionsKeepAClientConnected(t *testing.T) {
	client := connect(t, realServer(t))
	winner, loser, detached := must(client.Begin(ctx)), must(client.Begin(ctx)), must(client.Begin(ctx, Detached()))
	first := client.conn.Load()
	first.fail(io.EOF)
	eventually(t, "a reply from the leader", func() bool { now := client.conn.Load(); return now != first && now.served.Load() })
	check(t, errors.Join(winner.Write("a"), loser.Write("a"), winner.Commit(ctx)))
	is(t, loser.Commit(ctx), ErrConflict)
	equal(t, client.openTxs.count.Load(), 1)
	check(t, errors.Join(loser.Rollback(ctx), detached.Rollback(ctx)))
	equal(t, (&keeper{Client: client}).needsConnection(), false)
	equal(t, client.openTxs.count.Load(), 0)
}

func TestADeniedAbortIsDroppedAfterTheLifetime(t *testing.T) {
	f, client := fakeAndClient(t)
	client.cleanUp(cleanup{ending{opAbort, 7}, lifetime{asked: time.Now()}})
	f.next(opAbort).refuse(codeDiskFull)
	f.quiet(client)
	equal(t, client.hasPostponed(), false)
}

func TestAddressFormsOfEarlierReleasesAreTaken(t *testing.T) {
	for text, host := range map[string]string{"[localhost]:7600": "localhost", "bücher:7600": "bücher"} {
		if parsed, err := parseAddress(text); err != nil || parsed.host != host {
			t.Errorf("%s: %+v, %v", text, parsed, err)
		}
	}
}
