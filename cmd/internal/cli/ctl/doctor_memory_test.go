package ctl

import (
	"net/http"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/cmd/internal/inspect"
	corewatch "github.com/musterhq/muster/core/watch"
	"github.com/musterhq/muster/internal/limit/budget"
	"github.com/musterhq/muster/internal/testutil/slot"
)

func TestDoctorReportsAMemberThatRefusesItForMemory(t *testing.T) {
	slot.Parallel(t)
	for reason, want := range map[error]bool{
		budget.ErrNoMemory: true, corewatch.ErrNoRoom: true, rpctypes.ErrTooManyRequests: false,
	} {
		t.Run(reason.Error(), func(t *testing.T) {
			slot.Parallel(t)
			all, serve := newFakeMembers(t)
			all[1].httpCode, all[1].metrics = http.StatusTooManyRequests, reason.Error()
			serve()

			var out strings.Builder
			code := execute(t.Context(), []string{"--endpoints", all[0].url, "doctor"}, nil, &out, &out)
			if (code == exitError) != want || strings.Contains(out.String(), "m2 refuses") != want {
				t.Errorf("exit code %d:\n%s", code, &out)
			}

			var d diagnosis
			d.addProblems(inspect.Problems{}, reason)
			d.addProblems(inspect.Problems{}, reason)
			if got := len(d.Findings) == 1; got != want {
				t.Errorf("a refused list of problems gave the findings %v", d.Findings)
			}
		})
	}
}

func TestOnlyAUserIsAdvisedToCheckThePassword(t *testing.T) {
	for user, want := range map[string]bool{"": false, "app": true} {
		got := throttledAdvice(rpctypes.ErrTooManyRequests, &globals{user: user})
		if strings.Contains(got, "password") != want {
			t.Errorf("user %q: %s", user, got)
		}
	}
}
