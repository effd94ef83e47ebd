package client

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"path"
	"strconv"
	"strings"
	"time"
)

// Error is an error response from /v2/keys.
type Error struct {
	Code    int    `json:"errorCode"`
	Message string `json:"message"`
	Cause   string `json:"cause"`
	Index   uint64 `json:"index"`
}

func (e *Error) Error() string {
	return fmt.Sprintf("%d: %s (%s) [%d]", e.Code, e.Message, e.Cause, e.Index)
}

// Response is a response from /v2/keys. "--output json" prints its JSON form.
type Response struct {
	Action   string `json:"action"`
	Node     *Node  `json:"node"`
	PrevNode *Node  `json:"prevNode"`
	Index    uint64 `json:"-"` // the store's index at the time of the response
}

// Node is a key or a directory.
type Node struct {
	Key           string     `json:"key"`
	Dir           bool       `json:"dir,omitempty"`
	Value         string     `json:"value"`
	Nodes         []*Node    `json:"nodes"`
	CreatedIndex  uint64     `json:"createdIndex"`
	ModifiedIndex uint64     `json:"modifiedIndex"`
	Expiration    *time.Time `json:"expiration,omitempty"`
	TTL           int64      `json:"ttl,omitempty"`
}

// Exist is a write's precondition on the existence of the key.
type Exist string

// The values of Exist.
const (
	Any     Exist = ""
	Present Exist = "true"
	Absent  Exist = "false"
)

// Put holds the options of a write. Conditions that are left at their zero value are not checked.
type Put struct {
	Value     string
	Dir       bool
	TTL       int // seconds; 0 for none
	Exist     Exist
	PrevValue string
	PrevIndex uint64
}

// Put writes a key or creates a directory.
func (c *Client) Put(ctx context.Context, key string, p Put) (*Response, error) {
	query := conditions(p.PrevValue, p.PrevIndex)
	if p.Exist != Any {
		query.Set("prevExist", string(p.Exist))
	}
	form := ttlForm(p.TTL)
	if p.Dir {
		query.Set("dir", "true")
	} else {
		form.Set("value", p.Value)
	}
	return c.keys(ctx, formRequest(http.MethodPut, key, query, form, p.Exist == Absent))
}

// Append creates a new key in the directory dir. The key's name sorts after the names of the keys
// appended earlier.
func (c *Client) Append(ctx context.Context, dir, value string, ttl int) (*Response, error) {
	form := ttlForm(ttl)
	form.Set("value", value)
	return c.keys(ctx, formRequest(http.MethodPost, dir, nil, form, true))
}

// Get holds the options of a read.
type Get struct{ Recursive, Sorted, Quorum bool }

// Get reads a key, or a directory and its contents.
func (c *Client) Get(ctx context.Context, key string, g Get) (*Response, error) {
	return c.keys(ctx, request{method: http.MethodGet, path: keyPath(key), query: url.Values{
		"recursive": {strconv.FormatBool(g.Recursive)}, "sorted": {strconv.FormatBool(g.Sorted)}, "quorum": {strconv.FormatBool(g.Quorum)},
	}})
}

// Delete holds the options of a removal. Conditions that are left at their zero value are not
// checked.
type Delete struct {
	Dir, Recursive bool
	PrevValue      string
	PrevIndex      uint64
}

// Delete removes a key or a directory.
func (c *Client) Delete(ctx context.Context, key string, d Delete) (*Response, error) {
	query := conditions(d.PrevValue, d.PrevIndex)
	if d.Dir {
		query.Set("dir", "true")
	}
	if d.Recursive {
		query.Set("recursive", "true")
	}
	return c.keys(ctx, formRequest(http.MethodDelete, key, query, nil, true))
}

// Watch calls fn for each change of key, in order, until fn returns false or an error. The watch
// starts just after the given index, or at the current index if the given one is 0.
func (c *Client) Watch(ctx context.Context, key string, after uint64, recursive bool, fn func(*Response) (more bool, err error)) error {
	next := uint64(0)
	if after > 0 {
		next = after + 1
	}
	for {
		r, err := c.keys(ctx, request{method: http.MethodGet, path: keyPath(key), wait: true, query: url.Values{
			"wait": {"true"}, "waitIndex": {strconv.FormatUint(next, 10)}, "recursive": {strconv.FormatBool(recursive)},
		}})
		if errors.Is(err, errNoEvent) {
			continue
		}
		if err != nil {
			return err
		}
		if more, err := fn(r); err != nil || !more {
			return err
		}
		next = r.Node.ModifiedIndex + 1
	}
}

// errNoEvent means that a member ended a watch normally before any event occurred.
var errNoEvent = errors.New("client: response body is empty")

// keys sends a request to /v2/keys.
func (c *Client) keys(ctx context.Context, r request) (*Response, error) {
	a, err := c.send(ctx, r)
	if err != nil {
		return nil, err
	}
	if a.status != http.StatusOK && a.status != http.StatusCreated {
		refusal := &Error{}
		if json.Unmarshal(a.body, refusal) != nil {
			return nil, errNotJSON
		}
		return nil, refusal
	}
	if len(a.body) == 0 {
		return nil, errNoEvent
	}
	resp := &Response{}
	if json.Unmarshal(a.body, resp) != nil || resp.Node == nil {
		return nil, errNotJSON
	}
	resp.Index, err = strconv.ParseUint(a.header.Get("X-Etcd-Index"), 10, 64)
	if err != nil {
		return nil, fmt.Errorf("client: X-Etcd-Index: %w", err)
	}
	return resp, nil
}

func formRequest(method, key string, query, form url.Values, once bool) request {
	return request{
		method: method, path: keyPath(key), query: query, body: form.Encode(), contentType: "application/x-www-form-urlencoded", once: once,
	}
}

// keyPath returns the URL path of a key. It preserves a trailing slash.
func keyPath(key string) string {
	p := path.Clean("/v2/keys/" + key)
	if strings.HasSuffix(key, "/") {
		p += "/"
	}
	return p
}

func conditions(value string, index uint64) url.Values {
	v := url.Values{}
	if value != "" {
		v.Set("prevValue", value)
	}
	if index != 0 {
		v.Set("prevIndex", strconv.FormatUint(index, 10))
	}
	return v
}

func ttlForm(ttl int) url.Values {
	v := url.Values{}
	if ttl > 0 {
		v.Set("ttl", strconv.Itoa(ttl))
	}
	return v
}
