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

// A member that has yet to read its data, or to find its cluster, lets no gRPC client in. Over HTTP it says what it waits for.

// startingMark begins what it says; core/ops has it.
const startingMark = "this member is starting: "

// startingAt is what the member at an endpoint waits for; empty if it isn't starting, or isn't there.
func (g *globals) startingAt(ctx context.Context, endpoint string) string {
	config, err := g.tlsConfig()
	if err != nil || strings.HasPrefix(endpoint, "unix") {
		return ""
	}
	if !strings.Contains(endpoint, "://") {
		scheme := "http://"
		if config != nil {
			scheme = "https://"
		}
		endpoint = scheme + endpoint
	}
	q, err := http.NewRequestWithContext(ctx, http.MethodGet, endpoint+"/readyz", http.NoBody)
	if err != nil {
		return ""
	}
	web := &http.Client{Timeout: time.Second, Transport: &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}}
	r, err := web.Do(q)
	if err != nil {
		return ""
	}
	defer r.Body.Close()
	said, _ := io.ReadAll(io.LimitReader(r.Body, 64<<10))
	_, waits, _ := bytes.Cut(said, []byte(startingMark))
	return strings.TrimSpace(string(waits))
}

// starting says which of the endpoints lead to members that are starting; empty if none does.
func (g *globals) starting(ctx context.Context) string {
	var all []string
	for _, e := range g.endpoints {
		if waits := g.startingAt(ctx, e); waits != "" {
			all = append(all, fmt.Sprintf("the member at %s is starting: %s", e, waits))
		}
	}
	return strings.Join(all, "; ")
}
