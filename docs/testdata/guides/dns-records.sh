start_server
start_enrolled_agent
#: retry db.example.org A
#: retry api.corp.example SRV
