package incidents

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/signal"
	"syscall"
	"time"

	"github.com/musterhq/muster/discovery"
	"github.com/musterhq/muster/discovery/balance"
	"github.com/musterhq/muster/sdk"
)

// requestTimeout limits a request, including its lookup. A slower request is lost.
const requestTimeout = 2 * time.Second

// probedFile is the file in the home directory that an application rewrites at each health check.
const probedFile = "probed"

func noteProbe(context.Context) error { return os.WriteFile(probedFile, nil, 0o600) }

// serveApplication answers requests with the host's name. If it registers itself, SIGTERM stops it
// gracefully.
func serveApplication(registers bool) error {
	name, err := os.Hostname()
	if err != nil {
		return err
	}
	http.HandleFunc("/{$}", func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, name) })
	http.HandleFunc("/health", func(_ http.ResponseWriter, r *http.Request) { noteProbe(r.Context()) })
	l, err := net.Listen("tcp", ":8080")
	if err != nil {
		return err
	}
	if !registers {
		return http.Serve(l, nil)
	}

	c, err := openClient()
	if err != nil {
		return err
	}
	defer c.Close()
	ctx, stop := signal.NotifyContext(context.Background(), syscall.SIGTERM)
	defer stop()
	return discovery.Serve(ctx, c, discovery.Instance{Svc: "web"}, l, &http.Server{}, discovery.WithCheck(noteProbe))
}

func openClient() (*sdk.Client, error) {
	cfg, err := sdk.ConfigFromEnv()
	if err != nil {
		return nil, err
	}
	return sdk.Open(context.Background(), cfg)
}

// A sender sends one request, and returns the name of the host that answered.
type sender func(context.Context) (string, error)

// runClient sends requests for the service with the given DNS name, and prints each outcome as a
// line of JSON. It keeps to its schedule, however long the requests take.
func runClient(client, name string) error {
	send, err := newSender(client, name)
	if err != nil {
		return err
	}
	for due := time.Now(); ; due = due.Add(time.Second / time.Duration(*rate)) {
		time.Sleep(time.Until(due))
		go func() {
			ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
			defer cancel()
			r := request{Due: due, Late: time.Since(due)}
			if instance, err := send(ctx); err != nil {
				r.Error = err.Error()
			} else {
				r.Instance = instance
			}
			json.NewEncoder(os.Stdout).Encode(r)
		}()
	}
}

func newSender(client, name string) (sender, error) {
	switch client {
	case "DNS":
		transport := &http.Transport{DisableKeepAlives: true}
		return func(ctx context.Context) (string, error) {
			addr, err := lookUp(ctx)
			if err != nil {
				return "", fmt.Errorf("look up %s: %w", name, err)
			}
			return get(ctx, transport, addr+":8080")
		}, nil
	case "nginx":
		return func(ctx context.Context) (string, error) { return get(ctx, http.DefaultTransport, "127.0.0.1") }, nil
	case "balancer":
		c, err := openClient()
		if err != nil {
			return nil, err
		}
		b, err := balance.Open(context.Background(), balance.Config{Client: c})
		if err != nil {
			return nil, err
		}
		transport := b.Transport(nil)
		return func(ctx context.Context) (string, error) { return get(ctx, transport, name) }, nil
	}
	return nil, fmt.Errorf("unknown client %q", client)
}

// resolver is a Python program that answers each connection with the first address that glibc's
// getaddrinfo returns for its argument. A binary without cgo cannot call that function, and
// starting getent for each request would overload the machine.
const resolver = `import contextlib, socket, sys, threading
listener = socket.socket(socket.AF_UNIX)
listener.bind("resolver.sock")
listener.listen(4096)
def serve():
    while True:
        with listener.accept()[0] as conn, contextlib.suppress(BrokenPipeError):
            try:
                answer = socket.getaddrinfo(sys.argv[1].encode(), None, type=socket.SOCK_STREAM)[0][4][0]
            except OSError as e:
                answer = str(e)
            conn.sendall(answer.encode())
for _ in range(256):  # enough for lookups that time out after 10 s
    threading.Thread(target=serve).start()`

// lookUp asks the resolver for the service's address.
func lookUp(ctx context.Context) (string, error) {
	conn, err := net.Dial("unix", "resolver.sock")
	if err != nil {
		return "", err
	}
	defer conn.Close()
	deadline, _ := ctx.Deadline()
	conn.SetDeadline(deadline)
	answer, err := io.ReadAll(conn)
	if err == nil && net.ParseIP(string(answer)) == nil {
		err = errors.New(string(answer))
	}
	return string(answer), err
}

func get(ctx context.Context, transport http.RoundTripper, host string) (string, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+host+"/", nil)
	if err != nil {
		return "", err
	}
	resp, err := transport.RoundTrip(req)
	if err != nil {
		return "", err
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if resp.StatusCode != http.StatusOK {
		return "", errors.New(resp.Status)
	}
	return string(body), err
}
