"""The commands that the guests take from the manual."""

from tests.models.reader import blocks

CHECK_INSTALLATION = blocks("getting-started/installation.md", "Check the installation")[0]
INIT = blocks("getting-started/three-machines.md", "Create the cluster")[0].splitlines()[0]
INIT = INIT.replace("192.168.1.10", "10.0.2.15")
INSTALL_SYSTEM_UNIT, INSTALL_USER_UNIT = (
    block.strip() for block in blocks("guides/operations.md", "Start nodes at boot")
)
DIGITS_JOB = blocks("../examples/digits/README.md")[0]
