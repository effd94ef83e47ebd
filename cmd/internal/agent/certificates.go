package agent

import "github.com/musterhq/muster/internal/identity/certmetric"

// trackCertificates reports the expiry of the certificates for connections to the cluster. Parts
// add their own certificates to a.certificates.
func (a *agent) trackCertificates() {
	a.metrics.MustRegister(&a.certificates)
	if a.identity != nil {
		a.identity.AddTo(&a.certificates, certmetric.Client, certmetric.CA)
		return
	}
	a.certificates.Add(certmetric.Client, certmetric.ChainFile(a.access().Cert))
	a.certificates.Add(certmetric.CA, certmetric.CAFile(a.access().CA))
}

// reportCertificates adds the certificates, if there are any, to the status. It also logs them,
// because the standalone commands have no other status.
func (a *agent) reportCertificates() {
	all := a.certificates.Validities()
	if len(all) == 0 {
		return
	}
	a.log.Info("loaded certificates", "valid", certmetric.Summarize(all))
	a.report(func() partStatus {
		all := a.certificates.Validities()
		return partStatus{Name: "certificates", Summary: certmetric.Summarize(all), Details: all}
	})
}
