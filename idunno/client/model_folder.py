# A node of an earlier release that still runs after an upgrade of its package starts this module.
import runpy

if __name__ == "__main__":
    runpy.run_module("idunno.connectors.folder.main", run_name="__main__")
