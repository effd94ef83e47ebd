package kube

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"time"

	"github.com/musterhq/muster/internal/base/chanutil"
	"github.com/musterhq/muster/internal/base/retry"
)

// watchTime is the time after which the API server is asked to end a watch.
const watchTime = 5 * time.Minute

// followPods keeps s.mu.pods current until ctx is done.
func (s *Source) followPods(ctx context.Context) {
	backoff := retry.Jittered(100*time.Millisecond, 5*time.Second)
	for version := ""; ctx.Err() == nil; backoff.Wait(ctx) {
		began := time.Now()
		var err error
		if version == "" {
			version, err = s.list(ctx)
		}
		if err == nil {
			version, err = s.watch(ctx, version)
		}

		// Only a version that the server does not have needs a list, which is its costliest read.
		if isUnknownVersion(err) {
			version = ""
		}
		if time.Since(began) > requestTimeout {
			backoff.Reset()
		}
		if err != nil && ctx.Err() == nil && !hasStatus(err, http.StatusGone) {
			if s.watchErr.Swap(&err) == nil {
				s.cfg.Logger.Warn("cannot watch the node's pods; their instances stay registered", "error", err)
			}
			chanutil.Signal(s.changed)
		}
		retry.Sleep(ctx, retryAfter(err))
	}
}

func (s *Source) podsPath() string {
	query := url.Values{"labelSelector": {"muster.enable=true"}, "fieldSelector": {"spec.nodeName=" + s.cfg.Node}}
	return "/pods?" + query.Encode()
}

// list replaces the known pods, and returns the version from which to watch.
func (s *Source) list(ctx context.Context) (version string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	body, err := s.api.open(ctx, http.MethodGet, s.podsPath(), nil)
	if err != nil {
		return "", err
	}
	defer body.Close()

	var list struct {
		Metadata metadata
		Items    []pod
	}
	if err := json.NewDecoder(body).Decode(&list); err != nil {
		return "", err
	}
	if list.Metadata.ResourceVersion == "" {
		return "", errors.New("the response is not a list of pods")
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	pods := map[string]*pod{}
	for _, p := range list.Items {
		p.notePassedGates(cmp.Or(s.mu.pods[p.Metadata.UID], s.mu.saved[p.Metadata.UID].Pod))
		pods[p.Metadata.UID] = &p
	}
	s.mu.pods, s.mu.saved = pods, nil
	chanutil.Signal(s.changed)
	return list.Metadata.ResourceVersion, nil
}

// watch applies the changes after a version. It returns the version that it has reached, also with
// an error.
func (s *Source) watch(ctx context.Context, version string) (string, error) {
	ctx, cancel := context.WithTimeout(ctx, watchTime+requestTimeout)
	defer cancel()
	path := fmt.Sprintf("%s&watch=true&allowWatchBookmarks=true&timeoutSeconds=%.0f&resourceVersion=%s",
		s.podsPath(), watchTime.Seconds(), url.QueryEscape(version))
	body, err := s.api.open(ctx, http.MethodGet, path, nil)
	if err != nil {
		return version, err
	}
	defer body.Close()
	s.watchErr.Store(nil)

	for events := json.NewDecoder(body); ; {
		kind, p, err := readEvent(events)
		if errors.Is(err, io.EOF) {
			return version, nil
		} else if err != nil {
			return version, err
		}
		version = cmp.Or(p.Metadata.ResourceVersion, version)

		s.mu.Lock()
		switch kind {
		case "ADDED", "MODIFIED":
			p.notePassedGates(s.mu.pods[p.Metadata.UID])
			s.mu.pods[p.Metadata.UID] = p
		case "DELETED":
			delete(s.mu.pods, p.Metadata.UID)
		}
		s.mu.Unlock()
		chanutil.Signal(s.changed)
	}
}

func readEvent(events *json.Decoder) (kind string, p *pod, err error) {
	var event struct {
		Type   string
		Object json.RawMessage
	}
	if err := events.Decode(&event); err != nil {
		return "", nil, err
	}
	if event.Type == "ERROR" { // such as 410 for a version that is too old
		status := new(statusError)
		return "", nil, errors.Join(status, json.Unmarshal(event.Object, status))
	}
	p = new(pod)
	return event.Type, p, json.Unmarshal(event.Object, p)
}
