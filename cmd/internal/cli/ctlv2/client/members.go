package client

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
)

// Member is a member of the cluster.
type Member struct {
	ID         string   `json:"id"`
	Name       string   `json:"name"` // empty until the member has started
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

const membersPath = "/v2/members"

type peerURLs struct {
	PeerURLs []string `json:"peerURLs"`
}

// Members returns the cluster's members.
func (c *Client) Members(ctx context.Context) ([]Member, error) {
	var list struct{ Members []Member }
	err := c.call(ctx, request{method: http.MethodGet, path: membersPath}, nil, &list, http.StatusOK)
	return list.Members, err
}

// Voters returns the members that are not learners. Only the v3 API tells them apart, so if its
// gateway does not answer, all members count.
func (c *Client) Voters(ctx context.Context) (voters []Member, _ error) {
	var list struct {
		Members []struct {
			Name      string
			PeerURLs  []string
			IsLearner bool
		}
	}
	r := request{method: http.MethodPost, path: "/v3/cluster/member/list"}
	if c.call(ctx, r, struct{}{}, &list, http.StatusOK) != nil {
		return c.Members(ctx)
	}
	for _, m := range list.Members {
		if !m.IsLearner {
			voters = append(voters, Member{Name: m.Name, PeerURLs: m.PeerURLs})
		}
	}
	return voters, nil
}

// Leader returns the current leader.
func (c *Client) Leader(ctx context.Context) (Member, error) {
	var m Member
	err := c.call(ctx, request{method: http.MethodGet, path: membersPath + "/leader"}, nil, &m, http.StatusOK)
	return m, err
}

// AddMember adds a member with the given peer URL.
func (c *Client) AddMember(ctx context.Context, peerURL string) (Member, error) {
	var m Member
	r := request{method: http.MethodPost, path: membersPath, once: true}
	err := c.call(ctx, r, peerURLs{[]string{peerURL}}, &m, http.StatusCreated)
	return m, err
}

// UpdateMember changes a member's peer URLs.
func (c *Client) UpdateMember(ctx context.Context, id string, urls []string) error {
	r := request{method: http.MethodPut, path: membersPath + "/" + id}
	return c.call(ctx, r, peerURLs{urls}, nil, http.StatusNoContent)
}

// RemoveMember removes a member. It succeeds if the member was already removed.
func (c *Client) RemoveMember(ctx context.Context, id string) error {
	r := request{method: http.MethodDelete, path: membersPath + "/" + id}
	return c.call(ctx, r, nil, nil, http.StatusNoContent, http.StatusGone)
}

// Healthy reports whether the member at url is healthy. It accepts the health field both as a
// string and as a boolean, because etcd releases differ in this.
func (c *Client) Healthy(ctx context.Context, url string) (bool, error) {
	a, err := c.sendTo(ctx, url, request{method: http.MethodGet, path: "/health"})
	if err != nil {
		return false, fmt.Errorf("Get %q: %w", url+"/health", err)
	}
	var health struct{ Health any }
	if err := json.Unmarshal(a.body, &health); err != nil {
		return false, err
	}
	return health.Health == true || health.Health == "true", nil
}
