package seriatim

import (
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"unicode"
)

// errAddress does not repeat the text: a URL may contain a password.
var errAddress error = errorf(ErrInvalidArgument, "an address must be host:port, unix:PATH or a path with a slash, and not a URL")

// An address is one entry of the list given to Connect, or a redirect.
type address struct {
	text       string // as it was given
	host, port string // empty for a Unix socket
	socket     string // what to dial; empty if the host is a name
}

func parseAddresses(list string) (all []address, err error) {
	for text := range strings.SplitSeq(list, ",") {
		if text = strings.TrimSpace(text); text == "" {
			continue
		}
		parsed, err := parseAddress(text)
		if err != nil {
			return nil, err
		}
		all = append(all, parsed)
	}
	if len(all) == 0 {
		return nil, errAddress
	}
	return all, nil
}

func parseAddress(text string) (address, error) {
	path, isPath := strings.CutPrefix(text, "unix:")
	if !isPath && !strings.ContainsAny(text, `/\`) {
		return parseHostPort(text)
	}
	if path == "" || strings.Contains(text, "://") || !isPrintable(text) {
		return address{}, errAddress
	}
	if strings.HasPrefix(path, "~/") {
		home, err := os.UserHomeDir()
		if err != nil {
			return address{}, errorf(ErrInvalidArgument, "cannot expand ~/ in an address: %v", err)
		}
		path = home + path[1:]
	}
	return address{text: text, socket: path}, nil
}

func parseHostPort(text string) (address, error) {
	host, port, err := net.SplitHostPort(text)
	if _, badPort := strconv.ParseUint(port, 10, 16); err != nil || badPort != nil || !isPrintable(text) {
		return address{}, errAddress
	}
	parsed := address{text: text, host: host, port: port}
	if _, err := netip.ParseAddr(host); err == nil {
		parsed.socket = text
	} else if host == "" || strings.ContainsFunc(host, isForeignToNames) {
		return address{}, errAddress
	}
	return parsed, nil
}

func isForeignToNames(r rune) bool {
	return !unicode.IsLetter(r) && !unicode.IsDigit(r) && !strings.ContainsRune("._:%-", r)
}

// isLoopback takes an IP address with a port.
func isLoopback(socket string) bool {
	parsed, err := netip.ParseAddrPort(socket)
	return err == nil && parsed.Addr().Unmap().IsLoopback()
}

func (a address) isName() bool { return a.socket == "" }
func (a address) isUnix() bool { return a.host == "" }
