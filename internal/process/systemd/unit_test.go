package systemd

import "testing"

func TestTheUnitIsFoundInTheControlGroup(t *testing.T) {
	for cgroups, want := range map[string]string{
		"0::/system.slice/web.service\n":                                   "web.service",
		"0::/system.slice/system-web.slice/web@a:b.service/payload\n":      "web@a:b.service",
		"0::/user.slice/user-7.slice/user@7.service/app.slice/a.service\n": "a.service",
		"2:cpu:/user@7.service\n1:name=systemd:/user@7.service/a.service":  "a.service",
		"0::/\n": "*.service",
	} {
		if got := unitPattern(cgroups); got != want {
			t.Errorf("%q: got %s, want %s", cgroups, got, want)
		}
	}
}
