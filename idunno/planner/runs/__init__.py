"""How a version runs: what its deployer says, and the RunSpec that follows from it."""
