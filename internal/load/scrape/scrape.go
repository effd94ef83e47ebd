// Package scrape reads the Prometheus metrics of a server under load.
package scrape

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strconv"
	"strings"
)

// Metrics is one reading of /metrics, keyed by metric name and labels.
type Metrics map[string]float64

// A Scraper reads from a server's plain HTTP port.
type Scraper struct {
	Client http.Client
	addr   string
}

// New returns a scraper for the server at addr, which is host:port. It must be closed.
func New(addr string) *Scraper {
	return &Scraper{Client: http.Client{Transport: &http.Transport{}}, addr: addr}
}

// Close closes the idle connections.
func (s *Scraper) Close() { s.Client.CloseIdleConnections() }

// Read returns the metrics whose names start with one of prefixes.
func (s *Scraper) Read(ctx context.Context, prefixes ...string) (Metrics, error) {
	body, err := s.Get(ctx, "/metrics")
	if err != nil {
		return nil, err
	}
	defer body.Close()
	return Parse(body, prefixes)
}

// Get returns the body of the page at path. A status other than 200 is an error.
func (s *Scraper) Get(ctx context.Context, path string) (io.ReadCloser, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+s.addr+path, nil)
	if err != nil {
		return nil, err
	}
	resp, err := s.Client.Do(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode != http.StatusOK {
		resp.Body.Close()
		return nil, fmt.Errorf("%s answered %s", req.URL, resp.Status)
	}
	return resp.Body, nil
}

// Parse parses the Prometheus text format, and keeps the metrics whose names start with one of
// prefixes.
func Parse(r io.Reader, prefixes []string) (Metrics, error) {
	found := Metrics{}
	lines := bufio.NewScanner(r)
	for lines.Scan() {
		line := lines.Text()
		for _, p := range prefixes {
			if !strings.HasPrefix(line, p) {
				continue
			}
			i := strings.LastIndexByte(line, ' ')
			v, err := strconv.ParseFloat(line[i+1:], 64)
			if i < 0 || err != nil {
				return nil, fmt.Errorf("cannot parse the metrics line %q: expected a name and a value", line)
			}
			found[line[:i]] = v
		}
	}
	return found, lines.Err()
}
