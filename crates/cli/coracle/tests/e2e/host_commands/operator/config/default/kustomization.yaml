namespace: widget-system
namePrefix: widget-
resources: [../crd, ../rbac, ../manager, ../webhook, ../certmanager]
