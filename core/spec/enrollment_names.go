package spec

import (
	"maps"
	"regexp"
	"slices"
	"time"
)

// This file specifies who may take a name.

const (
	oneDay   = int64(24 * time.Hour)
	dnsLabel = `[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?`
)

var (
	kindSyntax    = regexp.MustCompile(`^(member|agent|link|client)$`)
	userSyntax    = regexp.MustCompile(`^(agent:` + dnsLabel + `|(member|link|client):[\w.@][\w.@-]{0,251})$`)
	serviceSyntax = regexp.MustCompile(`^(\*/\*|` + dnsLabel + `/(\*|` + dnsLabel + `))$`)
	digestSyntax  = regexp.MustCompile(`^[0-9a-f]{64}$`)
	tokenIDSyntax = regexp.MustCompile(`^[0-9a-f]{1,64}$`)
)

func sortedSet(list []string) []string { return slices.Compact(slices.Sorted(slices.Values(list))) }

// validRights reports whether a token or an identity of the kind can have r.
func (e *Enrollment) validRights(a Accounts, kind string, r rights) bool {
	if kind != "agent" && (r.Group != "" || r.Ephemeral != 0) || r.Ephemeral < 0 || len(r.LocalRoles) > 0 {
		return false
	}
	if r.UnixUsers != nil {
		return false
	}
	if r.Group != "" {
		return e.groups[r.Group] != nil && len(r.Roles) == 0 && len(r.Services) == 0
	}
	return validLists(a, kind, r.Roles, r.Services)
}

func validLists(a Accounts, kind string, roles, services []string) bool {
	for _, role := range roles {
		if kind == "member" || role == "root" && kind != "client" || role != "root" && !slices.Contains(a.Roles, role) {
			return false
		}
	}
	for _, service := range services {
		if kind != "agent" || !serviceSyntax.MatchString(service) {
			return false
		}
	}
	return len(sortedSet(roles)) <= 64 && len(sortedSet(services)) <= 256
}

func (e *Enrollment) createToken(a Accounts, t token, ttl int64, user string, now int64) (refusal string) {
	_, isUser := a.Users[t.Kind+":"+t.Name]
	switch old := e.tokens[t.ID]; {
	case !kindSyntax.MatchString(t.Kind), t.Name != "" && !userSyntax.MatchString(t.Kind+":"+t.Name),
		!tokenIDSyntax.MatchString(t.ID), !digestSyntax.MatchString(t.Secret),
		t.Uses < 1, t.Uses > 100_000, ttl <= 0, ttl > 365*oneDay, !e.validRights(a, t.Kind, t.rights):
		return "malformed"
	case t.Name != "" && isUser:
		return "name-taken"
	case old != nil && old.Secret == t.Secret:
		return ""
	case old != nil:
		return "malformed"
	}
	e.prune(now)
	t.Roles, t.Services = sortedSet(t.Roles), sortedSet(t.Services)
	t.Used, t.By, t.Created, t.Expires, t.Revoked = 0, user, now, now+ttl, 0
	t.earlier = sortedValues(e.tokens)
	e.tokens[t.ID] = &t
	return ""
}

func (e *Enrollment) redeem(a Accounts, r *redemption, now int64) Outcome {
	user := r.Kind + ":" + r.Name
	t, old, keyRefusal := e.tokens[r.Token], e.identities[user], e.Check(user, r.Key)
	_, isUser := a.Users[user]
	live := old != nil && old.Revoked == 0
	free := live && old.Freed != 0
	var refusal string
	switch {
	case !userSyntax.MatchString(user), !digestSyntax.MatchString(r.Key):
		refusal = "malformed"
	case t == nil || t.Secret != r.Secret:
		refusal = "token-unknown"
	case t.Revoked != 0:
		refusal = "token-revoked"
	case t.Kind != r.Kind, t.Name != "" && t.Name != r.Name:
		refusal = "token-mismatch"
	case keyRefusal == "" && old.Token == t.ID: // a repetition
	case t.Used == t.Uses:
		refusal = "token-spent"
	case now >= t.Expires:
		refusal = "token-expired"
	case t.Suspended:
		refusal = "token-unknown"
	case keyRefusal == "" && t.Name == "": // a repetition with another token
	case keyRefusal == "identity-revoked":
		refusal = keyRefusal
	case t.Name == "" && live && !free && t.Ephemeral > 0 && old.Ephemeral > 0:
		refusal = "unavailable"
	case isUser, t.Name == "" && (live && !free || old != nil && old.isReserved()),
		old != nil && slices.Contains(old.barred, t) && (!live || old.Token != t.ID) && (t.Name != "" || !free):
		refusal = "name-taken"
	default:
		t.Used++
		return e.enroll(&identity{Kind: r.Kind, Name: r.Name, Key: r.Key, Token: t.ID, rights: t.rights, Enrolled: now})
	}
	return Outcome{Refusal: refusal}
}

func (e *Enrollment) add(a Accounts, id *identity, now int64) Outcome {
	user := id.Kind + ":" + id.Name
	_, isUser := a.Users[user]
	switch keyRefusal := e.Check(user, id.Key); {
	case keyRefusal == "":
		return Outcome{}
	case !userSyntax.MatchString(user), !digestSyntax.MatchString(id.Key), !e.validRights(a, id.Kind, id.rights):
		return Outcome{Refusal: "malformed"}
	case keyRefusal == "identity-revoked":
		return Outcome{Refusal: keyRefusal}
	case isUser:
		return Outcome{Refusal: "name-taken"}
	}
	id.Roles, id.Services = sortedSet(id.Roles), sortedSet(id.Services)
	return e.enroll(&identity{Kind: id.Kind, Name: id.Name, Key: id.Key, rights: id.rights, Enrolled: now})
}

func (e *Enrollment) enroll(id *identity) (o Outcome) {
	user := id.Kind + ":" + id.Name
	old := e.identities[user]
	e.identities[user] = id
	t := e.tokens[id.Token]
	if t != nil {
		id.barred = slices.Concat(t.earlier, []*token{t})
	}
	if old == nil {
		e.numbers++
		id.Number = e.numbers
		return o
	}
	id.Number, id.barred, id.oldKeys = old.Number, slices.Concat(old.barred, id.barred), old.oldKeys
	id.Demoted = old.Demoted
	if tookFreeName := old.Revoked == 0 && old.Freed != 0 && t != nil && t.Name == ""; old.Key != id.Key && !tookFreeName {
		id.oldKeys = append(id.oldKeys, old.Key)
	}
	if old.Revoked == 0 && (t == nil || old.Key != id.Key) {
		id.barred = sortedValues(e.tokens)
	}
	o.RaisesRevision = old.Revoked == 0 && id.Kind == "client" || old.Group != id.Group
	return o
}

// isReserved reports whether id is revoked, and only a token made for its name may take the name.
func (id *identity) isReserved() bool { return id.Revoked != 0 && !id.Reset && id.Kind != "member" }

func (e *Enrollment) revoke(user string, now int64) Outcome {
	id := e.identities[user]
	switch {
	case id == nil:
		return Outcome{Refusal: "identity-unknown"}
	case id.Revoked != 0:
		return Outcome{}
	}
	e.prune(now)
	id.Revoked, id.barred = now, sortedValues(e.tokens)
	return Outcome{RaisesRevision: id.Kind == "client"}
}

// prune forgets tokens 30 days after they expire. It forgets revoked identities after 90 days,
// unless a token that is refused now could then take the name.
func (e *Enrollment) prune(now int64) {
	maps.DeleteFunc(e.tokens, func(_ string, t *token) bool { return now >= t.Expires+30*oneDay })
	maps.DeleteFunc(e.identities, func(_ string, id *identity) bool {
		return id.Revoked != 0 && now >= id.Revoked+90*oneDay && !slices.ContainsFunc(sortedValues(e.tokens), func(t *token) bool {
			refused := slices.Contains(id.barred, t) || t.Name == "" && id.isReserved()
			return refused && t.hasUses() && t.Kind == id.Kind && (t.Name == "" || t.Name == id.Name)
		})
	})
}
