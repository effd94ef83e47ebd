package localnode

import (
	"cmp"
	"errors"
	"fmt"
	"strings"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/internal/base/termescape"
)

// refusalReason marks the detail of a gRPC status that holds a Refusal.
const refusalReason = "NO_GRANT"

// A Refusal is what a Unix user without a grant gets for each call on an agent's socket.
type Refusal struct {
	User, Node string
	Group      string // empty if the host is in none
	// Service is the service that the caller wants to register, as --services takes it. The agent
	// does not know it, so the client sets it.
	Service string
}

func (r *Refusal) Error() string {
	problem, grant := "has no grant", "--local-role ROLE"
	if r.Service != "" {
		problem, grant = "may not register "+r.Service, "--services "+termescape.ShellWord(r.Service)
	}
	remedy := termescape.Command("muster ctl host-group grant %s %s --unix-user %s",
		cmp.Or(r.Group, "GROUP"), grant, termescape.ShellWord(r.User))
	if r.Service == "" {
		remedy += " for keys and locks, or give it --services SERVICE for a service"
	}
	if r.Group == "" {
		join := termescape.Command("muster ctl host-group join GROUP %s", r.Node)
		remedy = fmt.Sprintf("'muster ctl host-group add GROUP', %s and then %s", join, remedy)
	}
	return fmt.Sprintf("%s on %s %s: run %s", r.User, r.Node, problem, remedy)
}

// GRPCStatus returns the status from which [RefusalOf] reads r.
func (r *Refusal) GRPCStatus() *status.Status {
	s, _ := status.New(codes.PermissionDenied, "muster: "+r.Error()).WithDetails(&errdetails.ErrorInfo{
		Reason: refusalReason, Metadata: map[string]string{"user": r.User, "node": r.Node, "group": r.Group},
	}) // fails only for a status without an error
	return s
}

// RefusalOf returns the refusal in the error of a call, or nil.
func RefusalOf(err error) *Refusal {
	var failure interface{ GRPCStatus() *status.Status }
	if !errors.As(err, &failure) {
		return nil
	}
	for _, detail := range failure.GRPCStatus().Details() {
		if info, ok := detail.(*errdetails.ErrorInfo); ok && info.GetReason() == refusalReason {
			m := info.GetMetadata()
			return &Refusal{User: m["user"], Node: m["node"], Group: m["group"]}
		}
	}
	return nil
}

// A Denial is the cause of a permission error at an agent's port, if the agent's socket refuses the
// user. Unlike a [Refusal], it concerns one request: the local roles may allow others.
type Denial struct{ Refusal Refusal }

func (d Denial) Error() string { return "etcdserver: permission denied: " + d.Refusal.Error() }

// NameServices rewords a refusal or a [Denial] as that of a registration of the services, so that
// it has one command that allows them. It returns any other error unchanged.
func NameServices(err error, services ...string) error {
	r := RefusalOf(err)
	if d, ok := errors.AsType[Denial](err); ok {
		r = &d.Refusal
	}
	if r == nil || len(services) == 0 {
		return err
	}
	r.Service = strings.Join(services, ",")
	return reworded{r.Error(), err}
}

type reworded struct {
	text  string
	cause error
}

func (e reworded) Error() string { return e.text }
func (e reworded) Unwrap() error { return e.cause }
