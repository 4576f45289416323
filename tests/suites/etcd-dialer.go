// Copied beside etcd's peer proxy by tests/suites/etcd. A member's proxy sees only the connections to
// that member. This file applies its faults to the connections that the member dials too, which pass
// through the other members' proxies.

package proxy

import (
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"
)

// Each member's *server, by the host and port that the member advertises.
var proxies sync.Map

var advertisedPeer = regexp.MustCompile(`--initial-advertise-peer-urls=\w+://([^\x00]+)`)

// register makes the proxy known to the others, and discards its errors until it is closed. The suites
// read none of them, and a proxy stops accepting for good once 16 dials to a dead member have failed.
func (s *server) register() {
	proxies.Store(s.from.Host, s)
	go func() {
		for {
			select {
			case <-s.errc:
			case <-s.donec:
				return
			}
		}
	}()
}

// A connection whose writes suffer the faults of the dialling member's proxy.
type faultyConn struct {
	net.Conn
	dialer func() (*server, error)
	// As that proxy names it: proxyTx leads to its member.
	direction proxyType
}

// withDialerFaults wraps both halves of a proxied connection; `in` is the accepted one.
func withDialerFaults(in, out net.Conn) (net.Conn, net.Conn) {
	dialer := sync.OnceValues(func() (*server, error) { return findDialer(in) })
	return faultyConn{in, dialer, proxyTx}, faultyConn{out, dialer, proxyRx}
}

// Write fails if the dialling member is unknown, so that no connection escapes a fault.
func (c faultyConn) Write(data []byte) (int, error) {
	dialer, err := c.dialer()
	if err != nil {
		return 0, err
	}

	modify, latency := dialer.faults(c.direction)
	kept := data
	if modify != nil {
		kept = modify(data)
	}
	if len(kept) > 0 {
		time.Sleep(latency)
		if _, err := c.Conn.Write(kept); err != nil {
			return 0, err
		}
	}
	return len(data), nil
}

func (s *server) faults(direction proxyType) (func([]byte) []byte, time.Duration) {
	if direction == proxyTx {
		s.modifyTxMu.RLock()
		defer s.modifyTxMu.RUnlock()
		return s.modifyTx, s.LatencyTx()
	}
	s.modifyRxMu.RLock()
	defer s.modifyRxMu.RUnlock()
	return s.modifyRx, s.LatencyRx()
}

// findDialer returns the proxy of the member that holds the other end of `in`. /proc shows only the
// test's own processes and sockets. Either may vanish at any time, so read errors are ignored.
func findDialer(in net.Conn) (*server, error) {
	// A table of sockets can omit a row if it changes while it is read.
	for range 3 {
		sockets := diallingSockets(in)
		processes, _ := filepath.Glob("/proc/[0-9]*")
		for _, process := range processes {
			arguments, _ := os.ReadFile(process + "/cmdline")
			peer := advertisedPeer.FindSubmatch(arguments)
			if peer == nil || !holdsAny(process, sockets) {
				continue
			}
			if found, ok := proxies.Load(string(peer[1])); ok {
				return found.(*server), nil
			}
		}
	}
	fmt.Fprintf(os.Stderr, "proxy: closing the connection from %s, which no member holds\n", in.RemoteAddr())
	return nil, errors.New("unknown dialer")
}

// diallingSockets returns the sockets with the ports of `in` reversed, as /proc/PID/fd names them.
func diallingSockets(in net.Conn) (sockets []string) {
	const local, remote, inode = 1, 2, 9
	from := fmt.Sprintf(":%04X", in.RemoteAddr().(*net.TCPAddr).Port)
	to := fmt.Sprintf(":%04X", in.LocalAddr().(*net.TCPAddr).Port)

	for _, path := range []string{"/proc/net/tcp", "/proc/net/tcp6"} {
		table, _ := os.ReadFile(path)
		for line := range strings.Lines(string(table)) {
			row := strings.Fields(line)
			if len(row) > inode && strings.HasSuffix(row[local], from) && strings.HasSuffix(row[remote], to) {
				sockets = append(sockets, "socket:["+row[inode]+"]")
			}
		}
	}
	return sockets
}

func holdsAny(process string, sockets []string) bool {
	descriptors, _ := filepath.Glob(process + "/fd/*")
	return slices.ContainsFunc(descriptors, func(descriptor string) bool {
		target, _ := os.Readlink(descriptor)
		return slices.Contains(sockets, target)
	})
}
