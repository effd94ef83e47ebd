package budget

import (
	"bufio"
	"io"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"
)

// pipeListener accepts one connection.
type pipeListener chan net.Conn

func (l pipeListener) Accept() (net.Conn, error) {
	if c, ok := <-l; ok {
		return c, nil
	}
	return nil, net.ErrClosed
}

func (pipeListener) Close() error   { return nil }
func (pipeListener) Addr() net.Addr { return &net.TCPAddr{} }

// request sends the raw request text to the handler h, which runs under the budget b. It returns
// the client's end of the connection.
func request(t *testing.T, b *Budget, p Policy, text string, h http.HandlerFunc) net.Conn {
	client, server := net.Pipe()
	t.Cleanup(func() { client.Close() })
	lis := make(pipeListener, 1)
	lis <- server
	close(lis)
	go http.Serve(lis, http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) { b.Serve(w, q, p, h) }))
	go io.WriteString(client, text)
	return client
}

const get = "GET / HTTP/1.1\r\nHost: a\r\n\r\n"

func TestAStalledReaderIsDisconnectedAndASlowOneIsNot(t *testing.T) {
	for name, pause := range map[string]time.Duration{"slow": StallTime / 4, "stalled": 2 * StallTime} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const size = 16 * chunk
				b := New(64 << 20)
				conn := request(t, b, Policy{Gate: b.NewGate(), Eager: true}, get, func(w http.ResponseWriter, _ *http.Request) {
					w.Write(make([]byte, size))
				})
				synctest.Wait()
				if used := b.Stats().Used; used < size {
					t.Errorf("a blocked write is charged %d bytes", used)
				}
				var err error
				for read := 0; read < size && err == nil; read += chunk {
					<-time.After(pause)
					_, err = io.CopyN(io.Discard, conn, chunk)
				}
				if (err != nil) != (name == "stalled") {
					t.Errorf("read: %v", err)
				}
				conn.Close()
				synctest.Wait()
				if len(b.accounts) != 0 {
					t.Errorf("left behind: %+v", b.Stats())
				}
			})
		})
	}
}

func TestUploadsWaitForMemoryAndStalledOnesAreAborted(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, release := New(3<<20), make(chan struct{})
		body := strings.Repeat("x", 300_000)
		upload := func(sent string) net.Conn {
			defer synctest.Wait()
			return request(t, b, Policy{}, "PUT / HTTP/1.1\r\nHost: a\r\nContent-Length: 300000\r\n\r\n"+sent, func(_ http.ResponseWriter, q *http.Request) {
				if _, err := io.ReadAll(q.Body); err == nil {
					<-release
				}
			})
		}
		for _, sent := range []string{body[1:], body[1:], body, body} {
			upload(sent)
		}
		<-time.After(MaxWait)
		if s := b.Inbound().Stats(); s.Reclaimed != 2 || s.Refused != 0 {
			t.Errorf("stats %+v, want the two stalled uploads reclaimed", s)
		}
		r, err := http.ReadResponse(bufio.NewReader(upload(body)), nil)
		if err != nil || r.StatusCode != http.StatusTooManyRequests || r.Header.Get("Retry-After") == "" {
			t.Errorf("an upload beyond the budget: %v, %v", r, err)
		}
		close(release)
		<-time.After(2 * StallTime)
		if used := b.Inbound().Stats().Used; used != 0 {
			t.Errorf("%d bytes are left", used)
		}
	})
}

func TestADozenSlowReadersOfLargeAnswersAreAllServed(t *testing.T) {
	for name, c := range map[string]struct {
		accounts int
		pause    time.Duration
	}{"one account": {1, 5 * time.Second}, "an account each": {12, time.Second}} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				const size = 16 * chunk
				b := New(6 * size)
				gate := b.NewGate()
				gate.slots = 1
				var readers sync.WaitGroup
				for i := range 12 {
					p := Policy{Account: strconv.Itoa(i % c.accounts), Gate: gate, Eager: true}
					conn := request(t, b, p, get, func(w http.ResponseWriter, _ *http.Request) { w.Write(make([]byte, size)) })
					synctest.Wait()
					readers.Go(func() {
						defer conn.Close()
						r, err := http.ReadResponse(bufio.NewReader(conn), nil)
						for read := 0; read < size && err == nil; read += chunk {
							// All responses together would be charged 6*b.limit. At most half of
							// that may be in use at once.
							if used := b.Stats().Used; used > 3*b.limit {
								t.Errorf("%d bytes are in use", used)
							}
							<-time.After(c.pause)
							_, err = io.CopyN(io.Discard, r.Body, chunk)
						}
						if err != nil {
							t.Errorf("reader %d: %v, stats %+v", i, err, b.Stats())
						}
					})
				}
				readers.Wait()
				<-time.After(time.Second)
			})
		})
	}
}

func TestRetainedBytesOutlastYieldAndAreReleasedOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := New(64 << 20)
		expect := func(when string, want int64) {
			if used := b.Stats().Used; used != want {
				t.Errorf("%s: %d bytes are charged, want %d", when, used, want)
			}
		}
		var late func()
		request(t, b, Policy{}, get, func(_ http.ResponseWriter, q *http.Request) {
			release := Retain(q.Context(), 3<<20)
			late = Retain(q.Context(), 1<<20)
			Yield(q.Context())
			expect("after Yield", 4<<20)
			release()
			release()
			expect("after a release", 1<<20)
		})
		synctest.Wait()
		expect("after the handler", 0)
		late()
		expect("after a late release", 0)
	})
}
