#: background muster server
#: background muster agent
#: after muster agent
eventually curl -sf localhost:8500/v1/catalog/services
#: after check/pass
eventually sh -c "curl -s 'localhost:8500/v1/health/service/web?passing' | grep 8080"
#: retry my_app.service
