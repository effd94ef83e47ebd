package registrar

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/discovery/probe"
	"github.com/musterhq/muster/internal/base/httpx"
	"github.com/musterhq/muster/internal/registry"
)

// API returns the HTTP handler through which local services communicate with the registrar:
//
//	PUT /v1/pass/<check>, /v1/warn/<check>, /v1/fail/<check>  report a ttl check; the body is its output
//	GET /v1/status                                            Status and the checks, as JSON
//	GET /ready                                                200 if Status.Ready is set, otherwise 503
//
// A check is named ns/service/id/check, or by any unambiguous suffix of those parts. The handler
// does not authenticate, so it must listen on a Unix socket or on loopback. It rejects requests
// from browsers, so that a web page cannot report for a service.
func (r *Registrar) API() http.Handler {
	mux := http.NewServeMux()
	for verb, status := range map[string]registry.Status{
		"pass": registry.StatusPassing, "warn": registry.StatusWarning, "fail": registry.StatusCritical,
	} {
		feed := func(w http.ResponseWriter, req *http.Request) { r.serveReport(w, req, status) }
		mux.HandleFunc("PUT /v1/"+verb+"/{check...}", feed)
		mux.HandleFunc("POST /v1/"+verb+"/{check...}", feed)
	}
	mux.HandleFunc("GET /v1/status", func(w http.ResponseWriter, _ *http.Request) { r.serveStatus(w) })
	mux.HandleFunc("GET /ready", func(w http.ResponseWriter, _ *http.Request) {
		if s := r.Status(); !s.Ready {
			http.Error(w, "not ready: "+s.notReadyReason(), http.StatusServiceUnavailable)
			return
		}
		_, _ = io.WriteString(w, "ready\n")
	})
	return http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if err := httpx.NoBrowsers.Check(req); err != nil {
			http.Error(w, err.Error(), http.StatusForbidden)
			return
		}
		mux.ServeHTTP(w, req)
	})
}

func (s Status) notReadyReason() string {
	switch {
	case s.Draining:
		return "draining"
	case s.Error != "":
		return s.Error
	case len(s.Rejected) > 0:
		return strings.Join(s.Problems, "; ")
	case len(s.Blocked) > 0:
		return "instances are held by another registrar: " + strings.Join(s.Blocked, ", ")
	case len(s.Pending) > 0:
		return "waiting for an address or for health checks to pass for the first time: " + strings.Join(s.Pending, ", ")
	case len(s.Problems) > 0:
		return strings.Join(s.Problems, "; ")
	}
	return "a check is critical"
}

func (r *Registrar) serveReport(w http.ResponseWriter, req *http.Request, status registry.Status) {
	body, err := io.ReadAll(http.MaxBytesReader(w, req.Body, probe.MaxOutput))
	if err != nil {
		http.Error(w, fmt.Sprintf("cannot read the check output: %v: send at most %d bytes", err, probe.MaxOutput), http.StatusRequestEntityTooLarge)
		return
	}
	key, err := r.findCheck(req.PathValue("check"))
	if err == nil {
		err = r.Report(key, status, string(body))
	}
	switch {
	case err == nil:
		w.WriteHeader(http.StatusNoContent)
	case errors.Is(err, probe.ErrNotTTL), errors.Is(err, errAmbiguous):
		http.Error(w, err.Error(), http.StatusConflict)
	case errors.Is(err, probe.ErrNoCheck):
		http.Error(w, err.Error(), http.StatusNotFound)
	default:
		http.Error(w, err.Error(), http.StatusBadRequest)
	}
}

var errAmbiguous = errors.New("several checks have this name: prefix the name with the instance ID, service or namespace")

// findCheck returns the check whose name ends with the given path segments.
func (r *Registrar) findCheck(name string) (probe.Key, error) {
	var found []probe.Key
	for k := range r.runner.States() {
		// A program that was written for one copy may name the default ID.
		if strings.HasSuffix("/"+k.String(), "/"+name) ||
			strings.HasSuffix("/"+r.reconciler.copies.checkName(k), "/"+name) {
			found = append(found, k)
		}
	}
	// Prefer checks that were not registered by an API user. Otherwise an API user could register a
	// check with a similar name, and so make the name of an existing check ambiguous.
	if own := slices.DeleteFunc(slices.Clone(found), func(k probe.Key) bool { return r.registrantOf(k) != "" }); len(own) > 0 {
		found = own
	}
	switch len(found) {
	case 0:
		return probe.Key{}, fmt.Errorf("check %q: %w", probe.Clip(name, 200), probe.ErrNoCheck)
	case 1:
		return found[0], nil
	}
	return probe.Key{}, fmt.Errorf("check %q: %w", name, errAmbiguous)
}

// checkStatus is a check in the status document.
type checkStatus struct {
	Status string    `json:"status"`
	Since  time.Time `json:"since"`
	Last   string    `json:"last"`
	At     time.Time `json:"at"`
	Output string    `json:"output"`
}

func (r *Registrar) serveStatus(w http.ResponseWriter) {
	checks := map[string]checkStatus{}
	for k, s := range r.Checks() {
		name := r.reconciler.copies.checkName(k)
		checks[name] = checkStatus{s.Status.String(), s.Since, s.Last.String(), s.At, s.Output}
	}
	w.Header().Set("Content-Type", "application/json")
	enc := json.NewEncoder(w)
	enc.SetIndent("", "  ")
	_ = enc.Encode(struct {
		Status
		Checks map[string]checkStatus `json:"checks"`
	}{r.Status(), checks})
}
