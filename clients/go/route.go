package seriatim

import (
	"net"
	"slices"
	"strconv"
	"strings"
	"sync"
	"unicode"
)

// foundMax limits the addresses that are learned from redirects.
const foundMax = 8

// A route chooses the server to connect to: a standalone server, or the leader of a cluster.
type route struct {
	given []string

	mu       sync.Mutex
	known    []string // the given addresses, then the learned ones
	at       int
	redirect string
	missing  map[string]bool // the given addresses at which nothing listened at the last attempt
}

func newRoute(addresses string) (*route, error) {
	var given []string
	for _, address := range strings.Split(addresses, ",") {
		if address = strings.TrimSpace(address); address != "" {
			given = append(given, address)
		}
	}
	if len(given) == 0 || slices.ContainsFunc(given, func(a string) bool { return !isSocketPath(a) && !isHostPort(a) }) {
		// Without the text: a URL may contain credentials.
		return nil, errorf(ErrInvalidArgument, "an address must be host:port or the path of a Unix socket, and not a URL")
	}
	return &route{given: given, known: slices.Clone(given), missing: map[string]bool{}}, nil
}

func isSocketPath(address string) bool {
	return strings.ContainsAny(address, `/\`) && !strings.Contains(address, "://") && isPrintable(address)
}

func isHostPort(address string) bool {
	host, port, err := net.SplitHostPort(address)
	if err != nil || host == "" {
		return false
	}
	_, err = strconv.ParseUint(port, 10, 16)
	foreign := func(r rune) bool {
		return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._:%-", r)
	}
	return err == nil && !strings.ContainsFunc(host, foreign)
}

// current returns the address to try, and whether there are others.
func (r *route) current() (address string, hasOthers bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.redirect != "" {
		return r.redirect, true
	}
	return r.known[r.at], len(r.known) > 1
}

// answered remembers the current server if a redirect led to it.
func (r *route) answered() {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.redirect == "" {
		return
	}
	if !slices.Contains(r.known, r.redirect) {
		if len(r.known) == len(r.given)+foundMax {
			r.known = slices.Delete(r.known, len(r.given), len(r.given)+1)
		}
		r.known = append(r.known, r.redirect)
	}
	r.at, r.redirect = slices.Index(r.known, r.redirect), ""
}

// leave follows the redirect of the current server, or else moves to the next address.
func (r *route) leave(why error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.redirect = leaderIn(why); r.redirect == "" {
		r.at = (r.at + 1) % len(r.known)
	}
}

// leaderIn returns the address to which an error redirects, if any.
func leaderIn(err error) string {
	if refusal, ok := err.(*ServerError); ok && refusal.Code == codeNotLeader && isHostPort(refusal.Message) {
		return refusal.Message
	}
	return ""
}

func (r *route) setMissing(address string, missing bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if slices.Contains(r.given, address) {
		r.missing[address] = missing
	}
}

func (r *route) allMissing() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return !slices.ContainsFunc(r.given, func(address string) bool { return !r.missing[address] })
}
