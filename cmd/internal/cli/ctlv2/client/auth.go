package client

import (
	"context"
	"encoding/json"
	"net/http"
)

const authPath = "/v2/auth/"

// Grants are the paths that a role may read and write.
type Grants struct {
	KV struct {
		Read  []string `json:"read"`
		Write []string `json:"write"`
	} `json:"kv"`
}

// Role is a set of permissions.
type Role struct {
	Name   string  `json:"role"`
	Grants Grants  `json:"permissions"`
	Grant  *Grants `json:"grant,omitempty"`  // permissions to add; requests only
	Revoke *Grants `json:"revoke,omitempty"` // permissions to remove; requests only
}

// A User is a user's name and roles.
type User struct {
	Name  string
	Roles []string
}

// userChange is the body of a request that changes a user. Responses have a different form, with
// whole roles instead of role names.
type userChange struct {
	Name     string   `json:"user"`
	Password string   `json:"password,omitempty"`
	Roles    []string `json:"roles"`
	Grant    []string `json:"grant,omitempty"`
	Revoke   []string `json:"revoke,omitempty"`
}

// SetAuth enables or disables authentication.
func (c *Client) SetAuth(ctx context.Context, on bool) error {
	method := http.MethodDelete
	if on {
		method = http.MethodPut
	}
	return c.call(ctx, request{method: method, path: authPath + "enable"}, nil, nil, http.StatusOK)
}

// Users returns the names of all users.
func (c *Client) Users(ctx context.Context) ([]string, error) {
	var list struct {
		Users []struct{ User string }
	}
	err := c.call(ctx, request{method: http.MethodGet, path: authPath + "users"}, nil, &list, http.StatusOK)
	var names []string
	for _, u := range list.Users {
		names = append(names, u.User)
	}
	return names, err
}

// User returns the named user.
func (c *Client) User(ctx context.Context, name string) (User, error) {
	var u struct {
		User  string
		Roles []Role
	}
	err := c.call(ctx, userRequest(http.MethodGet, name), nil, &u, http.StatusOK)
	found := User{Name: u.User}
	for _, r := range u.Roles {
		found.Roles = append(found.Roles, r.Name)
	}
	return found, err
}

// SetPassword sets a user's password, creating the user if necessary.
func (c *Client) SetPassword(ctx context.Context, name, password string) error {
	r := userRequest(http.MethodPut, name)
	shown, err := json.Marshal(userChange{Name: name, Password: "***"})
	if err != nil {
		return err
	}
	r.debugBody = string(shown)
	return c.call(ctx, r, userChange{Name: name, Password: password}, nil, http.StatusOK, http.StatusCreated)
}

// GrantRoles grants roles to a user.
func (c *Client) GrantRoles(ctx context.Context, name string, roles []string) error {
	return c.call(ctx, userRequest(http.MethodPut, name), userChange{Name: name, Grant: roles}, nil, http.StatusOK)
}

// RevokeRoles revokes roles from a user.
func (c *Client) RevokeRoles(ctx context.Context, name string, roles []string) error {
	return c.call(ctx, userRequest(http.MethodPut, name), userChange{Name: name, Revoke: roles}, nil, http.StatusOK)
}

// RemoveUser removes the named user.
func (c *Client) RemoveUser(ctx context.Context, name string) error {
	return c.call(ctx, userRequest(http.MethodDelete, name), nil, nil, http.StatusOK)
}

// Roles returns the names of all roles.
func (c *Client) Roles(ctx context.Context) ([]string, error) {
	var list struct{ Roles []Role }
	err := c.call(ctx, request{method: http.MethodGet, path: authPath + "roles"}, nil, &list, http.StatusOK)
	var names []string
	for _, r := range list.Roles {
		names = append(names, r.Name)
	}
	return names, err
}

// Role returns the named role.
func (c *Client) Role(ctx context.Context, name string) (Role, error) {
	var r Role
	err := c.call(ctx, roleRequest(http.MethodGet, name), nil, &r, http.StatusOK)
	return r, err
}

// PutRole creates a role, or applies r.Grant and r.Revoke to an existing one. It returns the
// resulting role.
func (c *Client) PutRole(ctx context.Context, r Role) (Role, error) {
	var now Role
	err := c.call(ctx, roleRequest(http.MethodPut, r.Name), r, &now, http.StatusOK, http.StatusCreated)
	return now, err
}

// RemoveRole removes the named role.
func (c *Client) RemoveRole(ctx context.Context, name string) error {
	return c.call(ctx, roleRequest(http.MethodDelete, name), nil, nil, http.StatusOK)
}

func userRequest(method, name string) request {
	return request{method: method, path: authPath + "users/" + name}
}

func roleRequest(method, name string) request {
	return request{method: method, path: authPath + "roles/" + name}
}
