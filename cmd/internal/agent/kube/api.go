package kube

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/files/textfile"
	"github.com/musterhq/muster/sdk"
)

const (
	// requestTimeout limits each request to the API server, except for the body of a watch.
	requestTimeout = 15 * time.Second
	// maxRetryAfter limits the wait that a server can ask for, because no pod is drained meanwhile.
	maxRetryAfter = time.Minute
)

// An apiClient calls the API server as a service account.
type apiClient struct {
	url, tokenFile string
	transport      *http.Transport
}

// An object is a JSON object in a request.
type object = map[string]any

func newAPIClient(server, accountDir string) (*apiClient, error) {
	trust, err := sdk.LoadTLS(filepath.Join(accountDir, "ca.crt"), "", "")
	if err != nil {
		return nil, fmt.Errorf("%w: run the agent in a pod that mounts its service account", err)
	}
	transport := &http.Transport{
		TLSClientConfig: trust, ForceAttemptHTTP2: true,
		TLSHandshakeTimeout: requestTimeout, ResponseHeaderTimeout: requestTimeout,
		// Without pings, a watch on a dead connection looks like a node on which nothing changes.
		HTTP2: &http.HTTP2Config{SendPingTimeout: 5 * time.Second, PingTimeout: 5 * time.Second},
	}
	return &apiClient{"https://" + server + "/api/v1", filepath.Join(accountDir, "token"), transport}, nil
}

// A statusError is the API server's description of a failure.
type statusError struct {
	Code    int
	Message string
	Details struct {
		RetryAfterSeconds int
		Causes            []statusCause
	}
}

type statusCause struct{ Reason string }

func (e *statusError) Error() string { return fmt.Sprintf("status %d: %s", e.Code, e.Message) }

func hasStatus(err error, codes ...int) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && slices.Contains(codes, status.Code)
}

// isUnknownVersion reports whether the version of a watch is too old for the server, or too new, as
// after a restore. A balancer's timeout has the same code as the latter, but no cause.
func isUnknownVersion(err error) bool {
	status, ok := errors.AsType[*statusError](err)
	return ok && (status.Code == http.StatusGone ||
		slices.Contains(status.Details.Causes, statusCause{"ResourceVersionTooLarge"}))
}

// retryAfter returns how long an overloaded server wants the client to wait, or 0 if err has another
// cause.
func retryAfter(err error) time.Duration {
	status, ok := errors.AsType[*statusError](err)
	if !ok {
		return 0
	}
	seconds := min(status.Details.RetryAfterSeconds, int(maxRetryAfter.Seconds()))
	if status.Code == http.StatusTooManyRequests || (status.Code == http.StatusServiceUnavailable && seconds > 0) {
		return time.Duration(max(seconds, 1)) * time.Second
	}
	return 0
}

// open sends a request, and returns the body of a successful response.
func (c *apiClient) open(ctx context.Context, method, path string, body []byte) (io.ReadCloser, error) {
	token, err := textfile.FirstLine(c.tokenFile) // the kubelet rotates it
	if err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, method, c.url+path, bytes.NewReader(body))
	if err != nil {
		return nil, err
	}
	req.Header.Set("Authorization", "Bearer "+token)
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch { // this kind of patch leaves a pod's other conditions alone
		req.Header.Set("Content-Type", "application/strategic-merge-patch+json")
	}

	resp, err := c.transport.RoundTrip(req)
	if err != nil {
		return nil, err
	}
	if resp.StatusCode/100 == 2 {
		return resp.Body, nil
	}
	defer resp.Body.Close()
	status := &statusError{Code: resp.StatusCode, Message: http.StatusText(resp.StatusCode)}
	_ = json.NewDecoder(io.LimitReader(resp.Body, 64<<10)).Decode(status) // a proxy may not send JSON
	if seconds, err := strconv.Atoi(resp.Header.Get("Retry-After")); err == nil {
		status.Details.RetryAfterSeconds = seconds
	}
	return nil, status
}

// write creates or patches an object.
func (c *apiClient) write(ctx context.Context, method, path string, o object) error {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	data, _ := json.Marshal(o) // strings always marshal
	body, err := c.open(ctx, method, path, data)
	if err != nil {
		return err
	}
	return body.Close()
}

// setGate sets the condition of a pod's readiness gate.
func (c *apiClient) setGate(ctx context.Context, p *pod, status, reason, message string) error {
	m := &p.Metadata
	meta := object{"uid": m.UID} // StatefulSets reuse names
	if status != conditionTrue {
		meta["resourceVersion"] = m.ResourceVersion // the gate may have been set since p was read
	}
	condition := object{
		"type": gateCondition, "status": status, "reason": reason, "message": message,
		"lastTransitionTime": time.Now().UTC().Format(time.RFC3339),
	}
	patch := object{"metadata": meta, "status": object{"conditions": []object{condition}}}
	return c.write(ctx, http.MethodPatch, "/namespaces/"+m.Namespace+"/pods/"+m.Name+"/status", patch)
}

// warn creates an event, because `kubectl describe pod` does not print the messages of conditions.
func (c *apiClient) warn(ctx context.Context, p *pod, node, message string) error {
	m, now := &p.Metadata, time.Now().UTC().Format(time.RFC3339)
	return c.write(ctx, http.MethodPost, "/namespaces/"+m.Namespace+"/events", object{
		"metadata": object{"generateName": "muster-"}, "source": object{"component": "muster", "host": node},
		"type": "Warning", "reason": notRegistered, "message": message,
		"count": 1, "firstTimestamp": now, "lastTimestamp": now,
		"involvedObject": object{
			"apiVersion": "v1", "kind": "Pod", "namespace": m.Namespace, "name": m.Name, "uid": m.UID,
		},
	})
}
