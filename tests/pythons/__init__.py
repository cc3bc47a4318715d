"""idunno on other Pythons than the nodes', which scripts/tools/pythons installs."""
