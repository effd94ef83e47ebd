package systemd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"syscall"
)

// Imitate prepares the process for checking a unit's settings. If it runs as root, it takes the
// unit's user and groups for good. It returns the only paths where the unit can keep files, or nil
// if there is no known limit.
func Imitate(ctx context.Context, unit string) (writable []string, _ error) {
	properties := parseProperties(query(ctx, "show", unit))
	if name := properties["User"]; name != "" && os.Geteuid() == 0 {
		if err := become(name, properties["Group"], strings.Fields(properties["SupplementaryGroups"])); err != nil {
			return nil, fmt.Errorf("cannot take the user and groups of %s: %w", unit, err)
		}
	}
	if properties["ProtectSystem"] != "strict" {
		return nil, nil
	}
	writable = []string{"/dev", "/proc"}
	for name, parent := range map[string]string{"ReadWritePaths": "", "StateDirectory": "/var/lib/", "LogsDirectory": "/var/log/", "RuntimeDirectory": "/run/", "CacheDirectory": "/var/cache/"} {
		for path := range strings.FieldsSeq(properties[name]) {
			writable = append(writable, parent+strings.TrimLeft(path, "-+"))
		}
	}
	return writable, nil
}

// become sets the process's user and groups as systemd would. Each is a name or a number.
func become(name, group string, supplementary []string) error {
	u, err := user.Lookup(name)
	if err != nil {
		if u, err = user.LookupId(name); err != nil {
			return err
		}
	}
	memberships, err := u.GroupIds()
	if err != nil {
		return err
	}
	var ids []int
	for _, g := range slices.Concat([]string{cmp.Or(group, u.Gid)}, supplementary, memberships) {
		if found, err := user.LookupGroup(g); err == nil {
			g = found.Gid
		}
		id, err := strconv.Atoi(g)
		if err != nil {
			return fmt.Errorf("the group %s does not exist", g)
		}
		ids = append(ids, id)
	}
	uid, err := strconv.Atoi(u.Uid)
	if err != nil {
		return err
	}
	return errors.Join(syscall.Setgroups(ids), syscall.Setgid(ids[0]), syscall.Setuid(uid))
}
