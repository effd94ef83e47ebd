package consuljson

import "testing"

func FuzzCatalogRegistration(f *testing.F) {
	f.Add(`{"Node":"a","Address":"b","Service":{"Service":"s","Port":1,"Proxy":{"Expose":{}}},"Checks":[{"Name":"c","Definition":{"TCP":"a:1"}}]}`)
	f.Add(`{"Service":null,"Check":null,"Checks":[null]}`)
	f.Fuzz(func(t *testing.T, text string) {
		var r CatalogRegistration
		if Unmarshal([]byte(text), &r) != nil || r.Service == nil {
			return
		}
		if cfg, err := r.Service.Config(); err == nil && (cfg.ID == "" || cfg.Consul == nil) {
			t.Errorf("incomplete service: %+v", cfg)
		}
	})
}
