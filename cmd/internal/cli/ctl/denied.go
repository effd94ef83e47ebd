package ctl

import (
	"errors"
	"strings"

	"github.com/musterhq/muster/sdk"
)

// withOperatorHint names the keys that an operator's task needs, if err is a permission error.
func withOperatorHint(err error, keys ...string) error {
	return withDeniedHint(err, askForRole(keys)+", such as one from 'role add --for operator'")
}

// withAdminHint is like withOperatorHint, for a task that an operator may not do.
func withAdminHint(err error, task string, keys ...string) error {
	return withDeniedHint(err, task+" is for administrators, not operators; "+askForRole(keys))
}

func askForRole(keys []string) string {
	return "ask root for a role that may read and write " + strings.Join(keys, ", ")
}

func withDeniedHint(err error, hint string) error {
	if !errors.Is(err, sdk.ErrPermissionDenied) {
		return err
	}
	return &failure{code: exitError, text: message(err), cause: err, hint: hint}
}
