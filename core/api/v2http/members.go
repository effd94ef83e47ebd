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

// Member is one member as v2's clients see it.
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

// problem is the answer to a request that isn't about keys and was refused.
type problem struct {
	Message string `json:"message"`
}

func refuse(w http.ResponseWriter, code int, format string, args ...any) {
	answer(w, code, problem{fmt.Sprintf(format, args...)})
}

// fail says what went wrong in a call to the v3 services.
func fail(w http.ResponseWriter, err error) {
	s := status.Convert(err)
	switch {
	case toError(err).Code == codeUnauthorized:
		w.Header().Del("X-Etcd-Cluster-Id") // etcd refuses before it tells that
		refuse(w, http.StatusUnauthorized, "Insufficient credentials")
	case s.Code() == codes.FailedPrecondition, s.Code() == codes.InvalidArgument:
		refuse(w, http.StatusBadRequest, "%s", s.Message())
	default:
		refuse(w, http.StatusInternalServerError, "%s", s.Message())
	}
}

// members answers requests for /v2/members.
func (h *Handler) members(w http.ResponseWriter, q *http.Request) {
	name := strings.Trim(strings.TrimPrefix(q.URL.Path, membersPath), "/")
	switch q.Method {
	case http.MethodGet, http.MethodPost, http.MethodPut, http.MethodDelete:
		h.identify(w)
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
		refuse(w, http.StatusNotFound, "Not found")
		return
	}
	list, err := h.cluster.MemberList(q.Context(), &pb.MemberListRequest{})
	if err != nil {
		fail(w, err)
		return
	}
	all := make([]Member, len(list.Members))
	for i, m := range list.Members {
		all[i] = memberOf(m)
	}
	if name == "" {
		answer(w, http.StatusOK, map[string][]Member{"members": all})
		return
	}
	leader := h.cfg.Status().Leader
	i := slices.IndexFunc(list.Members, func(m *pb.Member) bool { return m.ID == leader })
	if i < 0 {
		refuse(w, http.StatusServiceUnavailable, "During election")
		return
	}
	answer(w, http.StatusOK, all[i])
}

// peerURLs reads a request's body, or refuses it.
func peerURLs(w http.ResponseWriter, q *http.Request) ([]string, bool) {
	given := q.Header.Get("Content-Type")
	if kind, _, err := mime.ParseMediaType(given); err != nil || kind != "application/json" {
		refuse(w, http.StatusUnsupportedMediaType, "Bad Content-Type %s, accept application/json", given)
		return nil, false
	}
	var body struct {
		PeerURLs []string `json:"peerURLs"`
	}
	switch err := json.NewDecoder(q.Body).Decode(&body); {
	case err != nil:
		refuse(w, http.StatusBadRequest, "%v", err)
	case len(body.PeerURLs) == 0:
		refuse(w, http.StatusBadRequest, "no valid URLs given")
	default:
		return body.PeerURLs, true
	}
	return nil, false
}

func (h *Handler) addMember(w http.ResponseWriter, q *http.Request) {
	urls, ok := peerURLs(w, q)
	if !ok {
		return
	}
	added, err := h.cluster.MemberAdd(q.Context(), &pb.MemberAddRequest{PeerURLs: urls})
	switch {
	case is(err, rpctypes.ErrGRPCPeerURLExist):
		refuse(w, http.StatusConflict, "membership: peerURL exists")
	case err != nil:
		fail(w, err)
	default:
		answer(w, http.StatusCreated, memberOf(added.Member))
	}
}

// changeMember removes a member or gives it other peer URLs.
func (h *Handler) changeMember(w http.ResponseWriter, q *http.Request, name string) {
	id, err := strconv.ParseUint(name, 16, 64)
	if err != nil {
		refuse(w, http.StatusNotFound, "No such member: %s", name)
		return
	}
	if q.Method == http.MethodDelete {
		_, err = h.cluster.MemberRemove(q.Context(), &pb.MemberRemoveRequest{ID: id})
	} else {
		urls, ok := peerURLs(w, q)
		if !ok {
			return
		}
		_, err = h.cluster.MemberUpdate(q.Context(), &pb.MemberUpdateRequest{ID: id, PeerURLs: urls})
	}
	switch {
	case is(err, rpctypes.ErrGRPCMemberNotFound) && slices.Contains(h.cfg.Status().Removed, id):
		refuse(w, http.StatusGone, "Member permanently removed: %s", name)
	case is(err, rpctypes.ErrGRPCMemberNotFound):
		refuse(w, http.StatusNotFound, "No such member: %s", name)
	case is(err, rpctypes.ErrGRPCPeerURLExist):
		refuse(w, http.StatusConflict, "membership: peerURL exists")
	case err != nil:
		fail(w, err)
	default:
		w.WriteHeader(http.StatusNoContent)
	}
}

// machines lists where clients find the members, as the oldest of them ask for it.
func (h *Handler) machines(w http.ResponseWriter, q *http.Request) {
	if q.Method != http.MethodGet && q.Method != http.MethodHead {
		notAllowed(w, "GET,HEAD")
		return
	}
	list, err := h.cluster.MemberList(q.Context(), &pb.MemberListRequest{})
	if err != nil {
		fail(w, err)
		return
	}
	var urls []string
	for _, m := range list.Members {
		urls = append(urls, m.ClientURLs...)
	}
	slices.Sort(urls)
	w.Header().Set("Content-Type", "text/plain; charset=utf-8")
	_, _ = w.Write([]byte(strings.Join(urls, ", "))) // a client that is gone needs no answer
}

// is tells whether a call failed for a reason of etcd's.
func is(err, reason error) bool {
	return err != nil && status.Convert(err).Message() == status.Convert(reason).Message()
}
