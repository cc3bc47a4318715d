"""Plans the deploy of a project, on its deployer's machine (`idunno docs internals/planner`)."""
