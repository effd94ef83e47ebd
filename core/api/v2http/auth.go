package v2http

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
)

const (
	authPath = "/v2/auth"
	// root is the user, and the role, that may do everything.
	root = "root"
	// guest is v2's role of those who don't say who they are. It opens nothing here.
	guest = "guest"
)

// authRefusal is a refusal of a request about users or roles, in etcd's words.
type authRefusal struct {
	status  int
	message string
}

func (r *authRefusal) Error() string { return r.message }

func authError(status int, format string, args ...any) error {
	return &authRefusal{status, "auth: " + fmt.Sprintf(format, args...)}
}

// authCall answers one kind of request about the user or role of that name. A nil body is an empty answer.
type authCall func(q *http.Request, name string) (status int, body any, err error)

// authCalls are those for a path below /v2/auth, by method. ok tells whether there is such a path.
func (h *Handler) authCalls(kind, name string) (calls map[string]authCall, allowed string, ok bool) {
	all := name == ""
	switch {
	case kind == "enable" && all:
		return map[string]authCall{"GET": h.authStatus, "PUT": h.enableAuth, "DELETE": h.disableAuth}, "GET,PUT,DELETE", true
	case kind == "users" && all:
		return map[string]authCall{"GET": h.listUsers}, "GET", true
	case kind == "users":
		return map[string]authCall{"GET": h.getUser, "PUT": h.putUser, "DELETE": h.deleteUser}, "GET,PUT,DELETE", true
	case kind == "roles" && all:
		return map[string]authCall{"GET": h.listRoles}, "GET", true
	case kind == "roles":
		return map[string]authCall{"GET": h.getRole, "PUT": h.putRole, "DELETE": h.deleteRole}, "GET,PUT,DELETE", true
	}
	return nil, "", false
}

// auth answers requests for /v2/auth. Users and roles are v3's: what v2 says in one request may be several changes there,
// and who is told of a failure finds those before it done.
func (h *Handler) auth(w http.ResponseWriter, q *http.Request) {
	kind, name, _ := strings.Cut(strings.Trim(strings.TrimPrefix(q.URL.Path, authPath), "/"), "/")
	calls, allowed, ok := h.authCalls(kind, name)
	call := calls[q.Method]
	switch {
	case !ok:
		http.NotFound(w, q)
		return
	case call == nil:
		notAllowed(w, allowed)
		return
	case strings.Contains(name, "/"):
		refuse(w, http.StatusBadRequest, "Invalid path")
		return
	}
	h.identify(w)
	code, body, err := call(q, name)
	refused := (*authRefusal)(nil)
	switch {
	case errors.As(err, &refused):
		refuse(w, refused.status, "%s", refused.message)
	case err != nil:
		fail(w, err)
	case body == nil:
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(code)
	default:
		answer(w, code, body)
	}
}

// readJSON reads a request's body.
func readJSON(q *http.Request, into any) error {
	if err := json.NewDecoder(q.Body).Decode(into); err != nil {
		return &authRefusal{http.StatusBadRequest, "Invalid JSON in request body."}
	}
	return nil
}

func (h *Handler) authOn(q *http.Request) (bool, error) {
	r, err := h.users.AuthStatus(q.Context(), &pb.AuthStatusRequest{})
	return r.GetEnabled(), err
}

func (h *Handler) authStatus(q *http.Request, _ string) (int, any, error) {
	on, err := h.authOn(q)
	return http.StatusOK, map[string]bool{"enabled": on}, err
}

func (h *Handler) enableAuth(q *http.Request, _ string) (int, any, error) {
	on, err := h.authOn(q)
	if err == nil && !on {
		_, err = h.users.AuthEnable(q.Context(), &pb.AuthEnableRequest{})
	} else if err == nil {
		if _, err = h.users.UserList(q.Context(), &pb.AuthUserListRequest{}); err == nil { // that is for root to hear
			err = authError(http.StatusConflict, "already enabled")
		}
	}
	if is(err, rpctypes.ErrGRPCRootUserNotExist) {
		err = authError(http.StatusConflict, "No root user available, please create one")
	}
	return http.StatusOK, nil, err
}

func (h *Handler) disableAuth(q *http.Request, _ string) (int, any, error) {
	on, err := h.authOn(q)
	switch {
	case err != nil:
	case on:
		_, err = h.users.AuthDisable(q.Context(), &pb.AuthDisableRequest{})
	default:
		err = authError(http.StatusConflict, "already disabled")
	}
	return http.StatusOK, nil, err
}
