package ctl

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// A member rejects gRPC clients until it has loaded its data and found its cluster. In the
// meantime, the member's /readyz endpoint reports what it is waiting for.

// startingPrefix precedes the startup status in the response of /readyz. It must match the text in
// core/ops.
const startingPrefix = "this member is starting: "

// hintTimeout limits a request that only adds detail to an error.
const hintTimeout = time.Second

// startupStatus returns what the member at endpoint is waiting for, or "" if it is not starting or
// is unreachable.
func (g *globals) startupStatus(ctx context.Context, endpoint string, timeout time.Duration) string {
	config, err := g.tlsConfig()
	if err != nil || strings.HasPrefix(endpoint, "unix") {
		return ""
	}
	endpoint = withScheme(endpoint, config != nil)
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/readyz", http.NoBody)
	if err != nil {
		return ""
	}
	web := &http.Client{Timeout: timeout, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	r, err := web.Do(q)
	if err != nil {
		return ""
	}
	defer r.Body.Close()
	body, _ := io.ReadAll(io.LimitReader(r.Body, 64<<10))
	_, waits, _ := bytes.Cut(body, []byte(startingPrefix))
	return strings.TrimSpace(string(waits))
}

// startupHint describes the endpoints whose members are starting, or returns "" if there are none.
func (g *globals) startupHint(ctx context.Context) string {
	var all []string
	for _, e := range g.endpoints {
		if waits := g.startupStatus(ctx, e, hintTimeout); waits != "" {
			all = append(all, fmt.Sprintf("the member at %s is starting: %s", e, waits))
		}
	}
	return strings.Join(all, "; ")
}
