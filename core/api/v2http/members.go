package v2http

import (
	"encoding/json"
	"fmt"
	"mime"
	"net/http"
	"slices"
	"strconv"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

const membersPath = "/v2/members"

// Member is a cluster member in the v2 format.
type Member struct {
	ID         string   `json:"id"`
	Name       string   `json:"name"`
	PeerURLs   []string `json:"peerURLs"`
	ClientURLs []string `json:"clientURLs"`
}

func memberOf(m *pb.Member) Member {
	urls := m.ClientURLs
	if urls == nil {
		urls = []string{}
	}
	return Member{fmt.Sprintf("%x", m.ID), m.Name, m.PeerURLs, urls}
}

// errorBody is the body of an error response outside /v2/keys.
type errorBody struct {
	Message string `json:"message"`
}

func writeError(w http.ResponseWriter, code int, format string, args ...any) {
	writeJSON(w, code, errorBody{fmt.Sprintf(format, args...)})
}

// writeRPCError writes the response for an error from the v3 services.
func writeRPCError(w http.ResponseWriter, err error) {
	s := status.Convert(err)
	switch {
	case toError(err).Code == codeUnauthorized:
		w.Header().Del("X-Etcd-Cluster-Id") // etcd omits it from this response
		writeError(w, http.StatusUnauthorized, "Insufficient credentials")
	case s.Code() == codes.FailedPrecondition, s.Code() == codes.InvalidArgument:
		writeError(w, http.StatusBadRequest, "%s", s.Message())
	default:
		writeError(w, http.StatusInternalServerError, "%s", s.Message())
	}
}

// serveMembers handles /v2/members.
func (h *Handler) serveMembers(w http.ResponseWriter, q *http.Request) {
	name := strings.Trim(strings.TrimPrefix(q.URL.Path, membersPath), "/")
	switch q.Method {
	case http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete:
		h.setClusterID(w)
	default:
		notAllowed(w, "GET,POST,DELETE,PUT")
		return
	}
	switch {
	case q.Method == http.MethodGet:
		h.listMembers(w, q, name)
	case q.Method == http.MethodPost:
		h.addMember(w, q)
	case name == "":
		http.Error(w, "Method Not Allowed", http.StatusMethodNotAllowed)
	default:
		h.changeMember(w, q, name)
	}
}

func (h *Handler) listMembers(w http.ResponseWriter, q *http.Request, name string) {
	if name != "" && name != "leader" {
		writeError(w, http.StatusNotFound, "Not found")
		return
	}
	list, err := h.cluster.MemberList(q.Context(), &pb.MemberListRequest{})
	if err != nil {
		writeRPCError(w, err)
		return
	}
	all := make([]Member, len(list.Members))
	for i, m := range list.Members {
		all[i] = memberOf(m)
	}
	if name == "" {
		writeJSON(w, http.StatusOK, map[string][]Member{"members": all})
		return
	}
	leader := h.cfg.Status().Leader
	i := slices.IndexFunc(list.Members, func(m *pb.Member) bool { return m.ID == leader })
	if i < 0 {
		writeError(w, http.StatusServiceUnavailable, "During election")
		return
	}
	writeJSON(w, http.StatusOK, all[i])
}

// readPeerURLs parses the request body, or writes an error response and returns false.
func readPeerURLs(w http.ResponseWriter, q *http.Request) ([]string, bool) {
	given := q.Header.Get("Content-Type")
	if kind, _, err := mime.ParseMediaType(given); err != nil || kind != "application/json" {
		writeError(w, http.StatusUnsupportedMediaType, "Bad Content-Type %s, accept application/json", given)
		return nil, false
	}
	var body struct {
		PeerURLs []string `json:"peerURLs"`
	}
	switch err := json.NewDecoder(q.Body).Decode(&body); {
	case err != nil:
		writeError(w, http.StatusBadRequest, "%v", err)
	case len(body.PeerURLs) == 0:
		writeError(w, http.StatusBadRequest, "no valid URLs given")
	default:
		return body.PeerURLs, true
	}
	return nil, false
}

func (h *Handler) addMember(w http.ResponseWriter, q *http.Request) {
	urls, ok := readPeerURLs(w, q)
	if !ok {
		return
	}
	added, err := h.cluster.MemberAdd(q.Context(), &pb.MemberAddRequest{PeerURLs: urls})
	switch {
	case isRPCError(err, rpctypes.ErrGRPCPeerURLExist):
		writeError(w, http.StatusConflict, "membership: peerURL exists")
	case err != nil:
		writeRPCError(w, err)
	default:
		writeJSON(w, http.StatusCreated, memberOf(added.Member))
	}
}

// changeMember removes a member or updates its peer URLs.
func (h *Handler) changeMember(w http.ResponseWriter, q *http.Request, name string) {
	id, err := strconv.ParseUint(name, 16, 64)
	if err != nil {
		writeError(w, http.StatusNotFound, "No such member: %s", name)
		return
	}
	if q.Method == http.MethodDelete {
		_, err = h.cluster.MemberRemove(q.Context(), &pb.MemberRemoveRequest{ID: id})
	} else {
		urls, ok := readPeerURLs(w, q)
		if !ok {
			return
		}
		_, err = h.cluster.MemberUpdate(q.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: urls})
	}
	switch {
	case isRPCError(err, rpctypes.ErrGRPCMemberNotFound) && slices.Contains(h.cfg.Status().Removed, id):
		writeError(w, http.StatusGone, "Member permanently removed: %s", name)
	case isRPCError(err, rpctypes.ErrGRPCMemberNotFound):
		writeError(w, http.StatusNotFound, "No such member: %s", name)
	case isRPCError(err, rpctypes.ErrGRPCPeerURLExist):
		writeError(w, http.StatusConflict, "membership: peerURL exists")
	case err != nil:
		writeRPCError(w, err)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}

// serveMachines lists the members' client URLs, for the oldest v2 clients.
func (h *Handler) serveMachines(w http.ResponseWriter, q *http.Request) {
	if q.Method != http.MethodGet && q.Method != http.MethodHead {
		notAllowed(w, "GET,HEAD")
		return
	}
	list, err := h.cluster.MemberList(q.Context(), &pb.MemberListRequest{})
	if err != nil {
		writeRPCError(w, err)
		return
	}
	var urls []string
	for _, m := range list.Members {
		urls = append(urls, m.ClientURLs...)
	}
	slices.Sort(urls)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte(strings.Join(urls, ", "))) // fails only if the client has disconnected
}

// isRPCError reports whether err has the same status message as target.
func isRPCError(err, target error) bool {
	if err == nil {
		return false
	}
	// A refusal of an enrolled agent adds its reason to etcd's message.
	got, want := status.Convert(err), status.Convert(target)
	return got.Message() == want.Message() || got.Code() == codes.PermissionDenied && want.Code() == codes.PermissionDenied
}
