package problem

import (
	"cmp"
	"crypto/x509"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/diagnosis/doctor"
	"github.com/musterhq/muster/internal/diagnosis/phrase"
	"github.com/musterhq/muster/internal/identity/enroll"
)

// checkAdminProfile reports an admin profile whose member has been removed or replaced.
func (e *evaluation) checkAdminProfile() {
	ids := e.Enrollment.Identities
	admin, first := enroll.FindAdminProfile(ids)
	if admin == nil {
		return
	}
	hasLeft := slices.ContainsFunc(ids, func(m *enroll.Identity) bool {
		if first != nil {
			return m == first && (m.Revoked != 0 || m.Token != "") // only its successor needed a token
		}
		removed := m.Enrolled < admin.Enrolled && m.Revoked > admin.Enrolled
		replaced := m.Enrolled > admin.Enrolled && m.Token != "" && len(m.Former) > 0
		return m.Kind == enroll.Member && (removed || replaced)
	})
	if hasLeft {
		e.add(Certificate, Warning, "admin-profile", func() Problem {
			return Problem{
				Problem: phrase.New("problem.admin_profile_left", "user", admin.User()),
				Cause:   phrase.New("cause.admin_profile_left"),
				Remedy:  phrase.New("remedy.admin_profile", "user", admin.User()),
			}
		})
	}
}

// adviseOnFormerAdmins names the root access that former administrators may have copied.
func (n *Enrollment) adviseOnFormerAdmins() (advice []doctor.Trouble) {
	hadRoot := map[string]bool{} // by name, for as long as the tokens are remembered
	for _, g := range n.Tokens {
		if g.Used > 0 && slices.Contains(g.Roles, "root") {
			hadRoot[g.Name] = true
		}
	}
	advise := func(since time.Time, problem, remedy, profile string) {
		var users []string
		for _, id := range n.Identities {
			left := id.Demoted
			if slices.Contains(id.Roles, "root") {
				left = id.Revoked
			} else if id.Kind == enroll.Client && hadRoot[id.Name] {
				left = cmp.Or(left, id.Enrolled) // a token has taken the role
			}
			if left > since.UnixNano() && !id.Reset && id.Token != "" {
				users = append(users, id.User())
			}
		}
		if len(users) > 0 {
			advice = append(advice, doctor.Trouble{
				Problem: phrase.New(problem, "user", profile, "users", users[:min(len(users), maxListed)]),
				Remedy:  phrase.New(remedy, "user", profile),
			})
		}
	}

	if admin, _ := enroll.FindAdminProfile(n.Identities); admin != nil {
		advise(time.Unix(0, admin.Enrolled), "advice.admin_profile_known", "remedy.admin_profile", admin.User())
	}
	if ca, err := x509.ParseCertificate(n.Trust.Current.Client); err == nil && n.Trust.Exported != 0 {
		const backdating = 5 * time.Minute
		advise(ca.NotBefore.Add(backdating), "advice.export_known", "remedy.ca_exposed", "")
	}
	return advice
}
