package issuer

import (
	"cmp"
	"context"
	"crypto"
	"crypto/x509"
	"slices"
	"sort"
	"strings"
	"time"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/core/access"
	"github.com/musterhq/muster/core/auth"
	"github.com/musterhq/muster/core/machine"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// A page of identities ends after pageSize of them, or once it holds about pageBytes.
const (
	pageSize  = 500
	pageBytes = 1 << 20
)

func listIdentities(_ context.Context, v *machine.View, q enroll.IdentityQuery) (enroll.IdentityPage, error) {
	all := v.Auth.Identities()
	first := sort.Search(len(all), func(n int) bool { return all[n].User() > q.After && all[n].User() >= q.Prefix })
	page, size := enroll.IdentityPage{Identities: []enroll.Identity{}}, 0
	for _, id := range all[first:] {
		if !strings.HasPrefix(id.User(), q.Prefix) {
			break
		}
		if page.More = len(page.Identities) == pageSize || size > pageBytes; page.More {
			break
		}
		listed := *id
		listed.Rights = v.Auth.Resolve(id.Rights)
		page.Identities = append(page.Identities, listed)
		size += len(strings.Join(slices.Concat(listed.Roles, listed.Services, listed.LocalRoles), `","`))
		size += 4 * enroll.SizeOfUnixUsers(listed.UnixUsers) // JSON adds much to their short names
	}
	return page, nil
}

func ownRights(ctx context.Context, v *machine.View, _ enroll.Empty) (enroll.Rights, error) {
	user := access.From(ctx).User
	id := v.Auth.Identity(user)
	if id == nil || id.Revoked != 0 {
		return enroll.Rights{}, refuse(enroll.IdentityUnknown, "%.300q is not an enrolled identity", user)
	}
	return v.Auth.Resolve(id.Rights), nil
}

func (i *Issuer) revokeIdentity(ctx context.Context, v *machine.View, user string) (r enroll.RevokeResponse, err error) {
	id, by := v.Auth.Identity(user), access.From(ctx)
	switch {
	case id == nil:
		return r, refuse(enroll.IdentityUnknown, "%.300q is not enrolled: see 'muster ctl identity list'", user)
	case id.Kind == enroll.Member && inCluster(v, id.Name):
		return r, fail(codes.FailedPrecondition, "%s is still in the cluster: run 'muster ctl member remove', which also revokes its identity", user)
	case id.Revoked != 0:
	case id.Kind == enroll.Member:
		err = i.revokeMember(ctx, by, id)
	default:
		err = i.propose(ctx, by, &auth.Change{Revoke: user})
	}
	if err != nil {
		return r, err
	}
	if id.Revoked == 0 {
		i.auditChange(ctx, "revoked an identity", &auth.Change{Revoke: user})
	}
	if id.Kind == enroll.Client {
		i.RevokeTokensOf(ctx, user)
	}
	state := i.node.View().Auth
	r.Identity = *cmp.Or(state.Identity(user), id)
	if g := state.Grant(id.Token); g != nil && g.IsUsable(time.Now().UnixNano()) {
		r.Token = new(describeToken(state, g))
	}
	return r, nil
}

// AddClient lists a client without a token, and issues its certificate. It replaces a client of the
// same name. The caller must store the response, because the client is reported as up to date.
func (i *Issuer) AddClient(ctx context.Context, name string, roles []string, key crypto.PublicKey) (enroll.Response, error) {
	der, err := x509.MarshalPKIXPublicKey(key)
	if err != nil {
		return enroll.Response{}, err
	}
	v, err := i.latest(ctx)
	if err != nil {
		return enroll.Response{}, err
	}
	if v.Auth.Trust() == nil {
		return enroll.Response{}, ErrNotSetUp
	}
	if err := i.revokeOrphans(ctx, ""); err != nil {
		return enroll.Response{}, err
	}
	ring, err := i.completeKeyring(ctx, v)
	if err != nil {
		return enroll.Response{}, err
	}
	id := &enroll.Identity{Kind: enroll.Client, Name: name, Key: enroll.Sum(der), Roles: sortedSet(roles)}
	response, notAfter, err := i.issue(v, ring, id, key)
	if err != nil {
		return enroll.Response{}, err
	}
	report := &auth.Report{User: id.User(), Key: id.Key, Generation: response.Generation, NotAfter: notAfter.UnixNano()}
	for _, c := range []*auth.Change{{Add: id}, {Report: report}} {
		if err := i.propose(ctx, self, c); err != nil {
			return enroll.Response{}, err
		}
	}
	i.log.Info("enrolled a client without a token", "user", id.User(), "roles", id.Roles, "key", id.Key)
	return response, nil
}
