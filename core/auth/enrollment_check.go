package auth

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/identity/enroll"
)

// These limits affect the results of a replicated command, so changing one needs a new feature
// level. The enrollment tables count against no quota.
const (
	// MaxIdentityNumber is the highest Identity.Number.
	MaxIdentityNumber = 1<<24 - 1

	maxIdentities = 100_000 // including revoked ones
	maxTokens     = 100_000
	maxTokenTTL   = 365 * 24 * time.Hour
	maxTokenID    = 64 // hexadecimal digits
	maxRoles      = 64 // of one token, identity or group
	maxServices   = 256
	maxFormerKeys = 8
	maxGroups     = 10_000
	maxUnixUsers  = 256      // of one group
	maxUnixBytes  = 64 << 10 // see enroll.SizeOfUnixUsers; each host stores its group's grants
)

func refuse(code enroll.Code, format string, args ...any) *enroll.Refusal {
	return &enroll.Refusal{Code: code, Message: fmt.Sprintf(format, args...)}
}

func formatTime(t int64) string { return time.Unix(0, t).UTC().Format(time.RFC3339) }

func isHex(s string) bool { return s != "" && strings.Trim(s, "0123456789abcdef") == "" }

func isDigest(d enroll.Digest) bool { return len(d) == 2*sha256.Size && isHex(string(d)) }

func checkKind(kind enroll.Kind) error {
	if !kind.Valid() {
		return refuse(enroll.Malformed, "%.20q is not a kind of identity: use member, agent, link or client", kind)
	}
	return nil
}

// checkIdentity returns an error unless the kind, the name and the key are well formed.
func checkIdentity(kind enroll.Kind, name string, key enroll.Digest) error {
	if err := checkKind(kind); err != nil {
		return err
	}
	if err := enroll.CheckName(kind, name); err != nil {
		return refuse(enroll.Malformed, "%v", err)
	}
	if !isDigest(key) {
		return refuse(enroll.Malformed, "the digest of the key is not a SHA-256 hash")
	}
	return nil
}

// checkRights returns r with sorted lists, or an error if an identity of the kind cannot have r.
func (s *State) checkRights(kind enroll.Kind, r enroll.Rights) (enroll.Rights, error) {
	switch {
	case kind != enroll.Agent && (r.Group != "" || r.Ephemeral != 0):
		return r, refuse(enroll.Malformed, "only agents can be in a host group or be ephemeral: use --for agent, or omit --group and --ephemeral")
	case r.Ephemeral < 0 || len(r.LocalRoles) > 0:
		return r, refuse(enroll.Malformed, "a token cannot have local roles of its own, or a negative time until its names are freed")
	case r.UnixUsers != nil:
		return r, refuse(enroll.Malformed, "only a host group has Unix users: see 'muster ctl host-group grant'")
	case r.Group == "":
		return s.checkLists(kind, r)
	case len(r.Roles)+len(r.Services) > 0:
		return r, refuse(enroll.Malformed, "the hosts of a group have the group's rights: omit --services and --role, and see 'muster ctl host-group grant'")
	case s.Group(r.Group) == nil:
		return r, refuseGroup(r.Group)
	}
	return r, nil
}

// checkLists is checkRights for the roles and services in r.
func (s *State) checkLists(kind enroll.Kind, r enroll.Rights) (enroll.Rights, error) {
	r.Roles = slices.Compact(slices.Sorted(slices.Values(r.Roles)))
	r.Services = slices.Compact(slices.Sorted(slices.Values(r.Services)))
	switch {
	case kind == enroll.Member && len(r.Roles) > 0:
		return r, refuse(enroll.Malformed, "a member cannot have roles: omit --role")
	case kind != enroll.Client && slices.Contains(r.Roles, Root):
		return r, refuse(enroll.Malformed, "agents and links cannot have the role root: use a role that grants only the keys they need")
	case kind != enroll.Agent && len(r.Services) > 0:
		return r, refuse(enroll.Malformed, "only agents register services: omit --services, or use --for agent")
	case len(r.Roles) > maxRoles:
		return r, refuse(enroll.Malformed, "%d roles are too many: combine them into at most %d", len(r.Roles), maxRoles)
	case len(r.Services) > maxServices:
		return r, refuse(enroll.Malformed, "%d services are too many: list at most %d, or allow a whole namespace with *.NAMESPACE", len(r.Services), maxServices)
	}
	for _, role := range r.Roles {
		if role != Root && s.Role(role) == nil {
			return r, refuse(enroll.Malformed, "the role %.80q does not exist: create it with 'muster ctl role add'", role)
		}
	}
	for _, pattern := range r.Services {
		if !isServicePattern(pattern) {
			return r, refuse(enroll.Malformed, "%.140q does not name services: use NAMESPACE/SERVICE, NAMESPACE/* or */*, where each name is a lower-case DNS label", pattern)
		}
	}
	return r, nil
}

// checkLocalLists is checkLists for the rights of a host's programs.
func (s *State) checkLocalLists(r enroll.Rights) (enroll.Rights, error) {
	if slices.Contains(r.Roles, Root) || slices.Contains(r.Roles, BackupRole) {
		return r, refuse(enroll.Malformed, "%s and %s cannot be local roles, which programs have without credentials: "+
			"use a role that grants only the keys they need", Root, BackupRole)
	}
	return s.checkLists(enroll.Agent, r)
}

func isServicePattern(pattern string) bool {
	namespace, service, _ := strings.Cut(pattern, "/")
	return pattern == "*/*" || enroll.IsNodeName(namespace) && (service == "*" || enroll.IsNodeName(service))
}

// checkTrust checks the form of t. It does not parse the certificates, because members that were
// built with different versions of crypto/x509 could disagree about the result.
func checkTrust(t *enroll.Trust) error {
	rotating := t.Phase == enroll.Trusting || t.Phase == enroll.Issuing
	switch {
	case t.Generation == 0 || t.Lifetime <= 0:
		return refuse(enroll.Malformed, "the CAs need a generation and a certificate lifetime")
	case !rotating && t.Phase != enroll.Steady, rotating != (t.Other != nil):
		return refuse(enroll.Malformed, "the CAs do not fit the rotation phase %.20q", t.Phase)
	case len(t.Lineage) == 0, slices.ContainsFunc(t.Trusted(), func(a enroll.Authority) bool { return len(a.Client) == 0 || len(a.Peer) == 0 }):
		return refuse(enroll.Malformed, "a CA certificate is missing")
	}
	return nil
}
