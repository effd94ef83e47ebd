package settings

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/identity/enroll"
)

func TestTokensAreComparedWithTheFile(t *testing.T) {
	const file = "holders: {client:eve: shop, agent:h2: shop}\nhost-groups: {fleet: {}}"
	for _, c := range []struct {
		file                     string
		kind                     enroll.Kind
		name, group, roles, want string
	}{
		{file, enroll.Client, "eve", "", "shop", ""},
		{file, enroll.Client, "eve", "", "root shop", "grants root to client:eve"},
		{file, enroll.Client, "named", "", "shop", "grants shop to client:named"},
		{file, enroll.Client, "", "", "shop", "grants shop to any new client"},
		{file, enroll.Client, "admin", "", "root", "grants root to client:admin"},
		{file, enroll.Client, "", "", "muster-backup", "grants muster-backup"},
		{file, enroll.Member, "", "", "", "full control of the cluster to any new member"},
		{file, enroll.Agent, "", "fleet", "shop", ""},
		{file, enroll.Agent, "", "", "", "outside all host groups"},
		{file, enroll.Agent, "h2", "", "shop", "grants access outside all host groups to agent:h2"},
		{"host-groups: {}", enroll.Agent, "", "fleet", "", "the group fleet"},
		{"roles: {}", enroll.Agent, "", "fleet", "", ""},
		{"roles: {}", enroll.Client, "named", "", "shop", ""},
		{"roles: {}", enroll.Client, "named", "", "root", "grants root"},
	} {
		p := newPlanner(t, c.file)
		rights := enroll.Rights{Group: c.group, Roles: strings.Fields(c.roles)}
		p.Check, p.have.tokens = true, []enroll.Grant{{ID: "1", Kind: c.kind, Name: c.name, Rights: rights}}
		p.findTokens()
		checkMessages(t, fmt.Sprint(c), p.plan.Outside, c.want)
	}
}

func TestAHostOutsideAllGroupsIsReportedEvenIfItIsListed(t *testing.T) {
	p := newPlanner(t, "holders: {agent:h2: []}")
	p.findHosts()
	checkMessages(t, "hosts", p.plan.Outside, "outside all groups (h2)")
}
