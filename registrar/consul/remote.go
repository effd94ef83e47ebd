package consul

import (
	"slices"
	"strings"

	"github.com/musterhq/muster/registrar"
)

// remoteParts lists the parts of a registration that were last defined by a remote caller; see
// Config.Admit.
type remoteParts struct {
	Service bool     `json:"service,omitempty"`
	Checks  []string `json:"checks,omitempty"` // by CheckID
}

// remotePartsAfter returns the remote parts of next, which replaces old. The argument remote says
// whether the caller who defines the parts in "defined" is remote. Other parts keep their origin.
func remotePartsAfter(old, next *registration, defined definitions, remote bool) remoteParts {
	var before remoteParts
	if old != nil {
		before = old.Remote
	}
	after := remoteParts{Service: before.Service}
	if defined.service {
		after.Service = remote
	}
	for _, c := range next.Service.Checks {
		if now := slices.Contains(defined.checks, c.CheckID); now && remote || !now && slices.Contains(before.Checks, c.CheckID) {
			after.Checks = append(after.Checks, c.CheckID)
		}
	}
	return after
}

// chose reports whether a remote caller chose the target of a check. A target that is only a path
// or a port's name follows the service's address, whoever defined the check.
func (p remoteParts) chose(checkID string, c *registrar.CheckConfig) bool {
	address, _, _ := strings.Cut(c.TCP+c.UDP+c.GRPC, "/")
	relative := strings.HasPrefix(c.HTTP, "/") || address != "" && !strings.Contains(address, ":")
	return slices.Contains(p.Checks, checkID) || p.Service && relative
}
