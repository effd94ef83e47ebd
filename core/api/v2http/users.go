package v2http

import (
	"net/http"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/base/httpx"
)

// userRoles is the JSON form of a user with its roles and their permissions.
type userRoles struct {
	User  string `json:"user"`
	Roles []role `json:"roles"`
}

// userNames is the JSON form of a user with role names only, as returned after a change.
type userNames struct {
	User  string   `json:"user"`
	Roles []string `json:"roles"`
}

// userChange is a request to create or change a user.
type userChange struct {
	User, Password       string
	Roles, Grant, Revoke []string
}

func (h *Handler) rolesOf(q *http.Request, user string) ([]string, error) {
	r, err := h.users.UserGet(q.Context(), &pb.AuthUserGetRequest{Name: user})
	return r.GetRoles(), err
}

func (h *Handler) findUser(q *http.Request, name string) (u userRoles, _ error) {
	names, err := h.rolesOf(q, name)
	if isRPCError(err, rpctypes.ErrGRPCUserNotFound) {
		err = authError(http.StatusNotFound, "User %s does not exist.", name)
	}
	u.User = name
	for _, name := range names {
		var r role
		if r, err = h.findRole(q, name); err != nil {
			break
		}
		u.Roles = append(u.Roles, r)
	}
	return u, err
}

func (h *Handler) getUser(q *http.Request, name string) (int, any, error) {
	u, err := h.findUser(q, name)
	return http.StatusOK, u, err
}

func (h *Handler) listUsers(q *http.Request, _ string) (int, any, error) {
	list, err := h.users.UserList(q.Context(), &pb.AuthUserListRequest{})
	if err != nil {
		return 0, nil, err
	}
	var all []userRoles
	for _, name := range list.Users {
		u, err := h.findUser(q, name)
		if err != nil {
			return 0, nil, err
		}
		all = append(all, u)
	}
	return http.StatusOK, map[string][]userRoles{"users": all}, nil
}

// putUser creates a user, or changes the password or roles of an existing one.
func (h *Handler) putUser(q *http.Request, name string) (int, any, error) {
	var c userChange
	if err := readJSON(q, &c); err != nil {
		return 0, nil, err
	}
	if c.User != name {
		return 0, nil, httpx.Errorf(http.StatusBadRequest, "User JSON name does not match the name in the URL")
	}
	if len(c.Roles)+len(c.Grant)+len(c.Revoke) > maxChanges {
		return 0, nil, errTooManyChanges
	}
	c.Roles, c.Grant, c.Revoke = distinct(c.Roles), distinct(c.Grant), distinct(c.Revoke)
	changes := len(c.Grant)+len(c.Revoke) > 0
	if changes && len(c.Roles) > 0 {
		return 0, nil, httpx.Errorf(http.StatusBadRequest, "User JSON contains both roles and grant/revoke")
	}
	has, err := h.rolesOf(q, name)
	switch missing := isRPCError(err, rpctypes.ErrGRPCUserNotFound); {
	case missing && changes:
		return 0, nil, authError(http.StatusNotFound, "User %s doesn't exist.", name)
	case missing:
		return h.addUser(q, c)
	case err != nil:
		return 0, nil, err
	case len(c.Roles) > 0:
		return 0, nil, authError(http.StatusConflict, "User %s already exists.", name)
	}
	return h.changeUser(q, c, has)
}

func distinct(names []string) []string {
	slices.Sort(names)
	return slices.Compact(names)
}

func (h *Handler) addUser(q *http.Request, c userChange) (int, any, error) {
	if c.Password == "" {
		return 0, nil, authError(http.StatusBadRequest, "Cannot create user %s with an empty password", c.User)
	}
	if c.User == root && !slices.Contains(c.Roles, root) {
		c.Roles = append(c.Roles, root)
	}
	if err := h.checkRolesExist(q, c.Roles); err != nil {
		return 0, nil, err
	}
	_, err := h.users.UserAdd(q.Context(), &pb.AuthUserAddRequest{Name: c.User, Password: c.Password})
	if err == nil {
		err = h.grantRoles(q, c.User, c.Roles)
	}
	slices.Sort(c.Roles)
	return http.StatusCreated, userNames{c.User, c.Roles}, err
}

func (h *Handler) changeUser(q *http.Request, c userChange, has []string) (int, any, error) {
	for _, r := range c.Grant {
		if slices.Contains(has, r) {
			return 0, nil, authError(http.StatusConflict, "Granting duplicate role %s for user %s", r, c.User)
		}
	}
	// Revoking a role that the user does not have is not an error.
	c.Revoke = slices.DeleteFunc(c.Revoke, func(r string) bool { return !slices.Contains(has, r) })
	if c.Password == "" && len(c.Grant)+len(c.Revoke) == 0 {
		return 0, nil, authError(http.StatusBadRequest, "User not updated. Use grant/revoke/password to update the user.")
	}
	if err := h.checkRolesExist(q, c.Grant); err != nil {
		return 0, nil, err
	}
	var err error
	if c.Password != "" {
		_, err = h.users.UserChangePassword(q.Context(), &pb.AuthUserChangePasswordRequest{Name: c.User, Password: c.Password})
	}
	if err == nil {
		err = h.grantRoles(q, c.User, c.Grant)
	}
	for _, r := range c.Revoke {
		if err == nil {
			_, err = h.users.UserRevokeRole(q.Context(), &pb.AuthUserRevokeRoleRequest{Name: c.User, Role: r})
		}
	}
	now := append([]string{}, has...)
	now = slices.DeleteFunc(append(now, c.Grant...), func(r string) bool { return slices.Contains(c.Revoke, r) })
	slices.Sort(now)
	return http.StatusOK, userNames{c.User, now}, err
}

// checkRolesExist returns an error if one of the roles does not exist. Callers check this before
// they change anything. This differs from etcd, which lets a missing role be granted and then fails
// every request to show that user.
func (h *Handler) checkRolesExist(q *http.Request, names []string) error {
	for _, name := range names {
		if name == guest {
			return errGuest
		}
		if _, err := h.findRole(q, name); err != nil {
			return err
		}
	}
	return nil
}

func (h *Handler) grantRoles(q *http.Request, user string, roles []string) error {
	for _, r := range roles {
		if _, err := h.users.UserGrantRole(q.Context(), &pb.AuthUserGrantRoleRequest{User: user, Role: r}); err != nil {
			return err
		}
	}
	return nil
}

func (h *Handler) deleteUser(q *http.Request, name string) (int, any, error) {
	_, err := h.users.UserDelete(q.Context(), &pb.AuthUserDeleteRequest{Name: name})
	switch {
	case isRPCError(err, rpctypes.ErrGRPCUserNotFound):
		err = authError(http.StatusNotFound, "User %s does not exist", name)
	case isRPCError(err, rpctypes.ErrGRPCInvalidAuthMgmt):
		err = authError(http.StatusForbidden, "Cannot delete root user while auth is enabled.")
	}
	return http.StatusOK, nil, err
}
