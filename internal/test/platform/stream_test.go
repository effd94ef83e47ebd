//go:build linux

package platform

import (
	"bufio"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"time"
)

// A stream follows a service as a browser does: it resumes with the ID of its last event.
type stream struct {
	instances map[string]wireInstance
	lastID    string
	latest    atomic.Pointer[answer]
}

func (w *world) follow(at *process, client *http.Client, url string) *stream {
	s := &stream{instances: map[string]wireInstance{}}
	s.latest.Store(&answer{err: errors.New("not connected yet")})
	w.background.Go(func() {
		for {
			if at.up.Load() {
				s.latest.Store(&answer{err: s.receive(w.ctx, client, url)})
			}
			select {
			case <-w.ctx.Done():
				return
			case <-time.After(2 * pollInterval):
			}
		}
	})
	return s
}

func (s *stream) read() answer { return *s.latest.Load() }

func openStream(ctx context.Context, client *http.Client, url, lastID string) (*http.Response, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return nil, err
	}
	req.Header.Set("Accept", "text/event-stream")
	if lastID != "" {
		req.Header.Set("Last-Event-ID", lastID)
	}
	query := req.URL.Query()
	query.Set("history_ids", "true")
	req.URL.RawQuery = query.Encode()
	resp, err := client.Do(req)
	if err == nil && resp.StatusCode != http.StatusOK {
		_ = resp.Body.Close()
		return nil, fmt.Errorf("status %d", resp.StatusCode)
	}
	return resp, err
}

// receive applies the events of one connection, and returns why it ended.
func (s *stream) receive(ctx context.Context, client *http.Client, url string) error {
	resp, err := openStream(ctx, client, url, s.lastID)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	var kind string
	// The Age header indicates whether the first event of the stream is stale.
	staleHeader := positive(resp.Header.Get("Age"))
	lines := bufio.NewScanner(resp.Body)
	for lines.Scan() {
		switch field, value, _ := strings.Cut(lines.Text(), ": "); field {
		case "event":
			kind = value
		case "id":
			s.lastID = value
		case "data":
			age, err := s.apply(kind, value)
			if err != nil {
				return err
			}
			s.latest.Store(&answer{value: addressesOf(slices.Collect(maps.Values(s.instances))), stale: age > 0 || staleHeader})
			staleHeader = false
		}
	}
	return cmp.Or(lines.Err(), errors.New("the stream ended"))
}

// apply applies one event and returns the data age that the event reports.
func (s *stream) apply(kind, data string) (int64, error) {
	var e struct {
		Instances, Changed []wireInstance
		Removed            []string
		Age                int64
	}
	if err := json.Unmarshal([]byte(data), &e); err != nil {
		return 0, err
	}
	if kind == "snapshot" {
		clear(s.instances)
	}
	for _, id := range e.Removed {
		delete(s.instances, id)
	}
	for _, i := range slices.Concat(e.Instances, e.Changed) {
		s.instances[i.ID] = i
	}
	return e.Age, nil
}
