package docker

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/docker/go-connections/sockets"
	"github.com/moby/moby/api/types/network"
	"github.com/moby/moby/client"
	"github.com/moby/moby/client/pkg/versions"
)

// newTransport returns a transport that connects to the engine at host.
func newTransport(host string) (*http.Transport, error) {
	u, err := client.ParseHostURL(host)
	if err != nil {
		return nil, err
	}
	t := &http.Transport{IdleConnTimeout: 30 * time.Second}
	return t, sockets.ConfigureTransport(t, u.Scheme, u.Host)
}

// newClient returns a client that speaks the given version of the engine's API.
func (s *Source) newClient(version string) (*client.Client, error) {
	return client.New(client.WithHost(s.cfg.Host), client.WithAPIVersion(version),
		client.WithHTTPClient(&http.Client{Transport: trimmer{s.transport}, CheckRedirect: client.CheckRedirect}))
}

// client returns the client for the API version that was agreed last.
func (s *Source) client() *client.Client {
	s.engineMu.Lock()
	defer s.engineMu.Unlock()
	return s.engine
}

// negotiate returns a client for the newest API version that both sides know. Docker's library
// negotiates only once, but an upgraded engine may reject the old version. If the engine does not
// answer, the version stays, and the caller's own request reports the failure.
func (s *Source) negotiate(ctx context.Context) *client.Client {
	current := s.client()
	pong, _ := current.Ping(ctx, client.PingOptions{})
	version := pong.APIVersion
	if versions.GreaterThan(version, client.MaxAPIVersion) {
		version = client.MaxAPIVersion
	}
	if version == "" || version == current.ClientVersion() {
		return current
	}
	next, err := s.newClient(version)
	if err != nil { // the version is malformed
		return current
	}
	s.engineMu.Lock()
	defer s.engineMu.Unlock()
	s.engine = next
	return next
}

// isStoppedByUser asks Podman's own API whether a user has stopped or signalled a container,
// because Podman often omits the stop event. It returns false for other engines.
func (s *Source) isStoppedByUser(ctx context.Context, id string) bool {
	ctx, cancel := context.WithTimeout(ctx, time.Second)
	defer cancel()

	host := client.DummyHost
	if addr, ok := strings.CutPrefix(s.cfg.Host, "tcp://"); ok {
		host = addr
	}
	url := "http://" + host + "/v4.0.0/libpod/containers/" + id + "/json"
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return false
	}
	r, err := s.transport.RoundTrip(q)
	if err != nil {
		return false
	}
	defer r.Body.Close()

	var in struct{ State struct{ StoppedByUser bool } }
	return json.NewDecoder(r.Body).Decode(&in) == nil && in.State.StoppedByUser
}

// A trimmer reduces the engine's descriptions of containers to the fields that this package reads.
// Docker's library rejects a whole description if it cannot parse one field, and engines report
// some fields, such as ranges of ports, in whatever form the image or the user gave them.
type trimmer struct{ base http.RoundTripper }

// RoundTrip implements http.RoundTripper.
func (t trimmer) RoundTrip(q *http.Request) (*http.Response, error) {
	r, err := t.base.RoundTrip(q)
	if err != nil || r.StatusCode != http.StatusOK || !strings.HasSuffix(q.URL.Path, "/json") {
		return r, err
	}
	full := r.Body
	defer func() { _ = full.Close() }()
	body, err := io.ReadAll(full)
	if err == nil {
		body, err = trim(body, strings.HasSuffix(q.URL.Path, "/containers/json"))
	}
	if err != nil {
		return nil, fmt.Errorf("reading the engine's response: %w", err)
	}
	r.Body, r.ContentLength = io.NopCloser(bytes.NewReader(body)), int64(len(body))
	return r, nil
}

// A description holds the fields of an inspection that this package reads.
type description struct {
	ID    string `json:"Id"`
	Name  string
	State *struct {
		Status, StartedAt, FinishedAt          string
		Running, Paused, Restarting, OOMKilled bool
		ExitCode                               int
		Health                                 *struct{ Status string }
	}
	Config *struct {
		Image, StopSignal string
		StopTimeout       *int
		Env               []string
		Labels            map[string]string
		ExposedPorts      map[string]struct{}
	}
	HostConfig struct {
		NetworkMode     string
		PublishAllPorts bool
		PortBindings    map[string][]struct{}
	}
	NetworkSettings struct {
		Ports    map[string]json.RawMessage
		Networks map[string]*struct{ IPAddress, GlobalIPv6Address string }
	}
}

// trim trims a list of containers, or else the description of one container.
func trim(body []byte, isList bool) ([]byte, error) {
	if isList {
		var list []struct {
			ID    string `json:"Id"`
			State string
		}
		if err := json.Unmarshal(body, &list); err != nil {
			return nil, err
		}
		return json.Marshal(list)
	}
	var d description
	if err := json.Unmarshal(body, &d); err != nil {
		return nil, err
	}
	if d.Config != nil {
		d.Config.ExposedPorts = expandRanges(d.Config.ExposedPorts, namedPorts(slices.AppendSeq(slices.Clone(d.Config.Env), maps.Keys(d.Config.Labels))))
	}
	// Engines list published ports one by one, so a range here has no binding.
	deleteInvalidPorts(d.NetworkSettings.Ports)
	deleteInvalidPorts(d.HostConfig.PortBindings)
	return json.Marshal(d)
}

func deleteInvalidPorts[V any](ports map[string]V) {
	maps.DeleteFunc(ports, func(port string, _ V) bool {
		_, err := network.ParsePort(port)
		return err != nil
	})
}

// maxRangePorts bounds the ports that are taken from one container's ranges. It is far above the
// number of services that a container may have.
const maxRangePorts = 1 << 12

// namedPorts returns the ports that labels or variables such as SERVICE_80_NAME refer to.
func namedPorts(names []string) (ports []uint16) {
	for _, name := range names {
		rest, ok := strings.CutPrefix(name, "SERVICE_")
		number, _, _ := strings.Cut(rest, "_")
		if n, err := strconv.ParseUint(number, 10, 16); ok && err == nil && n > 0 {
			ports = append(ports, uint16(n))
		}
	}
	slices.Sort(ports)
	ports = slices.Compact(ports)
	return ports[:min(len(ports), maxRangePorts)]
}

// expandRanges replaces each range, such as 9000-9001/tcp, by its ports, and drops invalid entries.
// Beyond maxRangePorts, it keeps only the first port of each range and the named ports.
func expandRanges(exposed map[string]struct{}, named []uint16) map[string]struct{} {
	ports, left := map[string]struct{}{}, maxRangePorts
	for _, entry := range slices.Sorted(maps.Keys(exposed)) {
		span, err := network.ParsePortRange(entry)
		if err != nil {
			continue
		}
		for _, n := range named {
			if span.Start() <= n && n <= span.End() {
				ports[fmt.Sprintf("%d/%s", n, span.Proto())] = struct{}{}
			}
		}
		for p := range span.All() {
			if p.Num() != 0 {
				ports[p.String()] = struct{}{}
			}
			if left--; left <= 0 {
				break
			}
		}
	}
	return ports
}
