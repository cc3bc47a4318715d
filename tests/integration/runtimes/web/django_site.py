"""A Django project with one app, `shop`, for tests of its migrations."""

SETTINGS = """import os
from pathlib import Path
BASE_DIR = Path(__file__).resolve().parent.parent
SECRET_KEY, ALLOWED_HOSTS, ROOT_URLCONF, INSTALLED_APPS = "x", ["*"], "shop.urls", ["shop"]
def sqlite(name):
    return {"ENGINE": "django.db.backends.sqlite3", "NAME": str(name)}
DATABASES = {"default": sqlite(BASE_DIR / os.environ.get("DB", "db.sqlite3"))}
"""
_CHOOSE = 'import os, sys\nos.environ.setdefault("DJANGO_SETTINGS_MODULE", "shop.settings")\n'
_URLS = """from django.http import HttpResponse
from django.urls import path
from shop.models import Order
def order(request):
    Order.objects.create()
    return HttpResponse(str(Order.objects.count()))
urlpatterns = [path("order", order)]
"""
ADD_NOTE = 'migrations.AddField("order", "note", models.TextField(null=True))'
FAIL = 'migrations.RunSQL("SELECT * FROM nowhere")'


def migration(name, after, *operations, before=""):
    """Its file. It is not atomic, so Django would leave a part of it."""
    text = f"""import os, time
from django.db import migrations, models
{before}
class Migration(migrations.Migration):
    atomic, dependencies, operations = False, {[("shop", after)] if after else []}, [{", ".join(operations)}]
"""
    return {f"shop/migrations/{name}.py": text}


WITHOUT_MIGRATIONS = {
    "manage.py": _CHOOSE + "from django.core.management import execute_from_command_line as run\nrun(sys.argv)\n",
    "shop/__init__.py": "",
    "shop/settings.py": SETTINGS,
    "shop/wsgi.py": _CHOOSE + "from django.core.wsgi import get_wsgi_application as get\napplication = get()\n",
    "shop/urls.py": _URLS,
    "shop/models.py": "from django.db import models\nclass Order(models.Model):\n    id = models.AutoField(primary_key=True)\n",
}
SITE = {
    **WITHOUT_MIGRATIONS,
    "shop/migrations/__init__.py": "",
    **migration("0001_first", "", 'migrations.CreateModel("Order", [("id", models.AutoField(primary_key=True))])'),
}
NOTES = migration("0002_notes", "0001_first", ADD_NOTE)
BROKEN = NOTES | migration("0003_broken", "0002_notes", 'migrations.RunSQL("DELETE FROM shop_order")', FAIL)
