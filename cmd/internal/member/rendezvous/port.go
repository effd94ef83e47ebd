package rendezvous

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/hkdf"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/musterhq/muster/core/transport"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// The routes of the port. Their messages are JSON, to which fields may be added.
const (
	stateRoute = "/v1/state"
	tokenRoute = "/v1/token"
)

const (
	stateTimeout   = 2 * time.Second
	requestTimeout = 10 * time.Second
	maxMessage     = 2 * enroll.MaxToken
)

// A state is what a member says about itself.
type state struct {
	Name    string `json:"name"`
	HasData bool   `json:"has_data,omitempty"`
	// Ready is the ID of the cluster in which the member has become ready, if any.
	Ready uint64 `json:"ready,omitempty,string"`
	// Replacing is the ID of a cluster whose replacement the member has prepared, if any.
	Replacing uint64 `json:"replacing,omitempty,string"`
	// Term and Index give the end of the member's log of the old cluster, if it is recovering that.
	Term  uint64 `json:"term,omitempty"`
	Index uint64 `json:"index,omitempty"`
	// Secret is the digest of meeting.secret.
	Secret enroll.Digest `json:"secret"`
}

// A peer is the response of another member.
type peer struct {
	state
	url string // its peer URL
	err error  // if set, the state is empty
}

// A port serves and sends the requests of the rendezvous.
type port struct {
	server http.Server
	client http.Client
}

func (p *port) close() { p.server.Close() }

// tlsConfig returns the configuration for both ends of a connection. Each end presents a key that
// is derived from its first join token, and accepts the key of any of its tokens. The handshake is
// therefore the proof, in both directions, and cannot be relayed to another connection.
func tlsConfig(tokens transport.Tokens) (*tls.Config, error) {
	var keys []ed25519.PrivateKey
	for _, token := range tokens {
		seed, err := hkdf.Key(sha256.New, token, nil, "muster rendezvous 1", ed25519.SeedSize)
		if err != nil {
			return nil, err
		}
		keys = append(keys, ed25519.NewKeyFromSeed(seed))
	}
	template := new(x509.Certificate)
	der, err := x509.CreateCertificate(rand.Reader, template, template, keys[0].Public(), keys[0])
	return &tls.Config{
		MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: keys[0]}},
		ClientAuth: tls.RequireAnyClientCert, SessionTicketsDisabled: true,
		InsecureSkipVerify: true, // VerifyConnection checks the key instead
		VerifyConnection: func(s tls.ConnectionState) error {
			presented, _ := s.PeerCertificates[0].PublicKey.(ed25519.PublicKey)
			if !slices.ContainsFunc(keys, func(k ed25519.PrivateKey) bool { return presented.Equal(k.Public()) }) {
				return transport.ErrToken
			}
			return nil
		},
	}, err
}

// address returns the address of the port on the host of a peer URL.
func (m *meeting) address(peerURL string) string {
	return net.JoinHostPort(hostOf(peerURL), strconv.Itoa(int(m.Port)))
}

func (m *meeting) listen(ctx context.Context) error {
	tokens, err := m.cfg.JoinTokens()
	if err != nil {
		return err
	}
	config, err := tlsConfig(tokens)
	if err != nil {
		return err
	}
	lis, err := new(net.ListenConfig).Listen(ctx, "tcp", m.address(m.cfg.ListenPeerURLs[0]))
	if err != nil {
		return err
	}
	routes := http.NewServeMux()
	routes.HandleFunc("POST "+stateRoute, m.serveState)
	if m.Enroll {
		routes.HandleFunc("POST "+tokenRoute, m.serveToken)
	}
	m.port = &port{
		server: http.Server{
			Handler: http.MaxBytesHandler(routes, maxMessage), ReadTimeout: requestTimeout, WriteTimeout: requestTimeout,
			ErrorLog: slog.NewLogLogger(m.cfg.Logger.Handler(), slog.LevelDebug),
		},
		client: http.Client{Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}, Timeout: requestTimeout},
	}
	go m.port.server.Serve(tls.NewListener(lis, config)) //nolint:errcheck // it ends when the port is closed
	return nil
}

func (m *meeting) serveState(w http.ResponseWriter, _ *http.Request) {
	// Replacing is cleared only after the data has arrived, so it must be read first.
	s := state{Name: m.cfg.Name, Replacing: m.replacing.Load(), Secret: enroll.Sum([]byte(m.secret))}
	s.HasData, s.Term, s.Index = hasData(&m.cfg), m.last.Term, m.last.Index
	if local := m.local.Load(); local != nil {
		s.Ready = local.ClusterID()
	}
	_ = json.NewEncoder(w).Encode(s) // the sender asks again
}

// call sends a request to the member with the given peer URL.
func (m *meeting) call(ctx context.Context, peerURL, route string, request, response any) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, "https://"+m.address(peerURL)+route, bytes.NewReader(body))
	if err != nil {
		return err
	}
	resp, err := m.port.client.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if body, err = io.ReadAll(io.LimitReader(resp.Body, maxMessage)); err != nil {
		return err
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", hostOf(peerURL), bytes.TrimSpace(body))
	}
	return json.Unmarshal(body, response)
}

// ask returns the state of the member with the given peer URL.
func (m *meeting) ask(ctx context.Context, peerURL string) peer {
	ctx, cancel := context.WithTimeout(ctx, stateTimeout)
	defer cancel()
	var s state
	if err := m.call(ctx, peerURL, stateRoute, nil, &s); err != nil {
		return peer{url: peerURL, err: err}
	}
	return peer{state: s, url: peerURL}
}

// otherURLs returns the peer URLs in --join and --join-others, except this member's.
func (m *meeting) otherURLs() []string {
	urls := slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.cfg.Join, m.cfg.JoinOthers))))
	return slices.DeleteFunc(urls, func(u string) bool { return slices.Contains(m.cfg.InitialAdvertisePeerURLs, u) })
}

// survey asks all other members for their state.
func (m *meeting) survey(ctx context.Context) []peer {
	urls := m.otherURLs()
	peers := make([]peer, len(urls))
	var wg sync.WaitGroup
	for i, u := range urls {
		wg.Go(func() { peers[i] = m.ask(ctx, u) })
	}
	wg.Wait()
	return peers
}
