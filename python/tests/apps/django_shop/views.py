"""The views, their URLs, and the authentication backend."""

from django.contrib.auth.backends import ModelBackend
from django.contrib.auth.decorators import login_required
from django.contrib.auth.models import User
from django.contrib.auth.views import LoginView
from django.db.models.functions import Now
from django.forms import modelform_factory
from django.http import HttpResponse, JsonResponse
from django.shortcuts import get_object_or_404, redirect, render
from django.urls import path
from django.views.decorators.http import require_POST

from apps.django_shop.models import Order, Product, cache, label, products_in, user_by_id
from apps.shops.instruments import count_run

ProfileForm = modelform_factory(User, fields=["first_name", "email"])


class CachedBackend(ModelBackend):
    def get_user(self, user_id):
        return user_by_id(user_id)


@cache.cached(key="prices:{category}", tags=["products"])
def prices(request, category):
    count_run()
    products = Product.objects.filter(category=category).order_by("id")
    return render(request, "products.html", {"products": products})


def product_list(request, category):
    products = products_in(category)
    for product in products:
        product.price -= int(request.GET.get("discount", 0))
    return render(request, "products.html", {"products": products})


def product_label(request, product_id):
    return HttpResponse(label(request, product_id))


@require_POST
def set_price(request, product_id):
    product = get_object_or_404(Product, id=product_id)
    product.price = int(request.POST["price"])
    product.save()
    return redirect(product_list, product.category)


@login_required
def profile(request):
    if request.method == "POST":
        # Validation assigns the valid fields to the user, even if another field is invalid.
        form = ProfileForm(request.POST, instance=request.user)
        if not form.is_valid():
            return JsonResponse({"invalid": list(form.errors)}, status=422)
        form.save()
    orders = [{"total": order.total} for order in request.user.orders.order_by("id")]
    return JsonResponse({"first_name": request.user.first_name, "orders": orders})


@login_required
@require_POST
def place_order(request):
    order = request.user.orders.create(total=int(request.POST["total"]))
    return JsonResponse({"total": order.total}, status=201)


def sales(request):
    return JsonResponse({"count": Order.objects.filter(created_at__lte=Now()).count()})


urlpatterns = [
    path("login", LoginView.as_view()),
    path("me", profile),
    path("orders", place_order),
    path("prices/<category>", prices),
    path("categories/<category>", product_list),
    path("products/<int:product_id>/label", product_label),
    path("products/<int:product_id>/price", set_price),
    path("sales", sales),
]
