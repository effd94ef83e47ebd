package fleet

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"net/http/httptest"
	"os"
	"strconv"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/protocol/follow"
	"github.com/musterhq/muster/registrar"
)

// The floor is a bare TLS server that has the exchanges of an idle host with each of its clients,
// in messages of about the same sizes, and does nothing else.
const (
	renewalBytes, replyBytes, heartbeatBytes = 25, 100, 90
	// floorGroups is the number of groups that get their heartbeats together, as at a member.
	floorGroups = 20
)

// serveFloor serves at an address until it is killed.
func serveFloor(addr string) error {
	sample := httptest.NewTLSServer(nil) // for its certificate
	sample.Close()
	l, err := tls.Listen("tcp", addr, &tls.Config{Certificates: sample.TLS.Certificates})
	if err != nil {
		return err
	}
	var mu sync.Mutex
	var groups [floorGroups][]net.Conn
	go func() {
		message, n := make([]byte, heartbeatBytes), 0
		for range time.Tick(follow.Heartbeat / floorGroups) {
			mu.Lock()
			group := groups[n%floorGroups]
			mu.Unlock()
			for _, conn := range group {
				_, _ = conn.Write(message) // a client exits if its connection fails
			}
			n++
		}
	}()
	for n := 0; ; n++ {
		conn, err := l.Accept()
		if err != nil {
			return err
		}
		go func() {
			buffer := make([]byte, replyBytes)
			for first := true; ; first = false {
				if _, err := io.ReadFull(conn, buffer[:renewalBytes]); err != nil {
					return
				}
				_, _ = conn.Write(buffer)
				if first {
					mu.Lock()
					groups[n%floorGroups] = append(groups[n%floorGroups], conn)
					mu.Unlock()
				}
			}
		}()
	}
}

// runFloorClients connects a number of clients, creates a file to say so, and runs until one fails.
func runFloorClients(addr, count, readyFile string) error {
	n, err := strconv.Atoi(count)
	failed, request := make(chan error, n), make([]byte, renewalBytes)
	if err != nil {
		return err
	}
	// Resumed sessions shorten the wait for the measurement, which includes no handshake.
	dialer := &tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, ClientSessionCache: tls.NewLRUClientSessionCache(1)}}
	for range n {
		conn, err := dialer.DialContext(context.Background(), "tcp", addr)
		if err != nil {
			return err
		}
		go func() {
			for buffer := make([]byte, replyBytes); ; {
				if _, err := conn.Read(buffer); err != nil {
					failed <- err
					return
				}
			}
		}()
		go func() {
			const interval = registrar.DefaultTTL / 3
			for pause := rand.N(interval); ; pause = interval {
				_, _ = conn.Write(request) // the reader reports a failure
				time.Sleep(pause)
			}
		}()
	}
	if err := os.WriteFile(readyFile, nil, 0o600); err != nil {
		return err
	}
	return <-failed
}

const floorCost = "idle: CPU of a bare TLS server"

// measureFloor reports the cores that the floor needs for a number of hosts, on the members' cores.
// Call it before the fleet has that size, or each would slow the other down.
func (f *fleet) measureFloor(ctx context.Context, hosts int) error {
	addrs, err := f.reserve(1)
	if err != nil {
		return err
	}
	server, clients := f.newChild("floor"), f.newChild("floor-clients")
	server.cores, server.env = f.coresOfServers, []string{"GOMAXPROCS=1"} // as an idle member
	defer server.stop(syscall.SIGKILL)
	defer clients.stop(syscall.SIGKILL)
	ready := clients.logFile() + ".ready"
	defer func() { _ = os.Remove(ready) }() // or the next size would measure the handshakes
	err = errors.Join(f.runInCopy(server, roleFloor, addrs[0]), f.runInCopy(clients, roleFloorClients, addrs[0], strconv.Itoa(hosts), ready))
	if err != nil {
		return err
	}
	for _, step := range []struct {
		*child
		isReady func(context.Context) error
	}{
		{server, func(ctx context.Context) error {
			conn, err := new(net.Dialer).DialContext(ctx, "tcp", addrs[0])
			if err != nil {
				return err
			}
			return conn.Close()
		}},
		{clients, func(context.Context) error { _, err := os.Stat(ready); return err }},
	} {
		if err := step.start(); err != nil {
			return err
		}
		if err := step.await(ctx, step.isReady); err != nil {
			return err
		}
	}
	if err := sleep(ctx, f.settleTime); err != nil {
		return err
	}
	for range f.runs {
		began, before := time.Now(), server.cpu()
		if err := errors.Join(sleep(ctx, f.idleTime), clients.alive()); err != nil {
			return err
		}
		f.report.add(plain(floorCost, (server.cpu()-before).Seconds()/time.Since(began).Seconds(), "cores"))
	}
	return nil
}
